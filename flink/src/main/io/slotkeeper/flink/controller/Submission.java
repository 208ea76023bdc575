package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ha.Plan;
import java.io.IOException;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.configuration.StateChangelogOptions;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.util.TimeUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The record {@code start.submission}: what the program has really submitted. A program can override any
 * option.
 *
 * <p>The leading JobManager writes it before Flink touches any state.
 */
public final class Submission {
    static final String KEY = "start.submission";
    static final String PATH = "execution.state-recovery.path";
    public static final String CLAIM_MODE = "execution.state-recovery.claim-mode";
    static final String DROPS_STATE = "execution.state-recovery.ignore-unclaimed-state";

    private static final Logger LOG = LoggerFactory.getLogger(Submission.class);
    /** Options with one plain value that is no secret. */
    private static final String REPORTED = "parallelism\\.default|pipeline\\.max-parallelism"
            + "|state\\.backend\\.type|state\\.changelog\\.enabled|execution\\.runtime-mode"
            + "|restart-strategy\\.[a-z.-]+|execution\\.checkpointing\\."
            + "(dir|storage|interval|timeout|mode|incremental|unaligned\\.enabled)";
    private static final int VALUE_CHARS_MAX = 500;

    /** How the job would have restored otherwise than ordered, or would lose output; or null. */
    String difference;
    /**
     * Whether that has kept the job from starting. Otherwise the order has replaced the program's settings.
     */
    boolean isRefused;
    /** Why the job starts without the autoscaler's parallelism, or null. */
    String sizeProblem;
    /** Which operators' state the job drops, or null. */
    String stateLoss;
    String jobId;
    boolean isBatch;
    /** Whether the program has submitted another job before this one. */
    boolean followsJob;
    /** Of its Kafka sinks, or 0. */
    long transactionTimeoutMs;
    /** The ids of the vertices that a new parallelism changes. Empty if only the program can tell. */
    List<String> rescalable = List.of();
    Map<String, String> options = new TreeMap<>();

    /** Compares a plan with the order that its program was given. */
    static Submission of(Plan plan, SavepointRestoreSettings order, boolean isStrict) {
        Submission submission = new Submission();
        plan.configuration().toMap().forEach((key, value) -> {
            if (key.matches(REPORTED) && value.length() <= VALUE_CHARS_MAX) {
                submission.options.put(key, value);
            }
        });
        submission.jobId = plan.id().toString();
        submission.isBatch = plan.isBatch();
        submission.difference = differenceOf(plan, order);
        submission.isRefused = isStrict && submission.difference != null;
        submission.checkTransactions(plan, isStrict);
        return submission;
    }

    /** A new leader may submit the same job again. */
    void follow(Submission earlier) {
        followsJob = earlier.followsJob || earlier.jobId != null && !earlier.jobId.equals(jobId);
    }

    /** Makes the plan restore as ordered. */
    static void enforce(Plan plan, SavepointRestoreSettings order, Configuration cluster, boolean reusesFiles) {
        Configuration merged = new Configuration(cluster);
        merged.addAll(plan.configuration());
        // Flink deletes merged files by its own count, and ForSt uses its files in place.
        boolean canShareFiles = !merged.get(CheckpointingOptions.FILE_MERGING_ENABLED)
                && !merged.get(StateBackendOptions.STATE_BACKEND).toLowerCase(Locale.ROOT).contains("forst");

        Configuration restore = optionsOf(order);
        boolean isChangelogOn = merged.get(StateChangelogOptions.ENABLE_STATE_CHANGE_LOG);
        if (order.restoreSavepoint() && modeOf(order).equals("NO_CLAIM")
                && (reusesFiles && canShareFiles || isChangelogOn || hasChangelog(order))) {
            // The changelog cannot take the full checkpoint that NO_CLAIM needs. LEGACY deletes nothing
            // either.
            restore.setString(CLAIM_MODE, "LEGACY");
        }
        plan.restore(SavepointRestoreSettings.fromConfiguration(restore));
        // ForSt reads the mode from here, to decide whether it may take over files.
        plan.configuration().setString(CLAIM_MODE, restore.getString(CLAIM_MODE, ""));
        plan.configuration().removeKey(PATH);
        Optional.ofNullable(order.getRestorePath()).ifPresent(path -> plan.configuration().setString(PATH, path));
    }

    /** Refuses a new version whose transactions would all expire. */
    private void checkTransactions(Plan plan, boolean isStrict) {
        try {
            transactionTimeoutMs = plan.isBatch() ? 0 : TransactionTimes.timeoutInPlan(plan.serialized());
        } catch (IOException error) {
            LOG.info("Could not examine the sinks: {}", error.toString());
        }

        Optional<String> loss = TransactionTimes.certainLoss(plan.checkpointIntervalMs(), transactionTimeoutMs);
        if (isStrict && !isRefused && loss.isPresent()) {
            difference = loss.get();
            isRefused = true;
        }
    }

    private static String differenceOf(Plan plan, SavepointRestoreSettings order) {
        SavepointRestoreSettings own = plan.restore();
        if (!Objects.equals(own.getRestorePath(), order.getRestorePath())) {
            return "the program restores " + Objects.toString(own.getRestorePath(), "no state")
                    + " in place of " + Objects.toString(order.getRestorePath(), "an empty start")
                    + "; remove `" + PATH + "` from it, and use `from_savepoint` or `--from`";
        } else if (!order.restoreSavepoint()) {
            return null;
        } else if (plan.isBatch()) {
            return "a batch job cannot restore " + order.getRestorePath()
                    + "; `--fresh` starts without state";
        } else if (!modeOf(own).equals(modeOf(order))) {
            return "the program sets the claim mode " + modeOf(own) + " in place of " + modeOf(order)
                    + "; only `claim_mode` in the file may choose it";
        } else if (own.allowNonRestoredState() && !order.allowNonRestoredState()) {
            return "the program sets `" + DROPS_STATE
                    + "`; only `config` in the file may allow the loss of state";
        }
        return null;
    }

    /** Flink 1.20 and 2 have different types for the mode, and the same option. */
    private static String modeOf(SavepointRestoreSettings settings) {
        return optionsOf(settings).getString(CLAIM_MODE, "").toUpperCase(Locale.ROOT);
    }

    /** In Flink 2.4, {@code equals} distinguishes a default from the same value that a program has set. */
    static boolean areSame(SavepointRestoreSettings first, SavepointRestoreSettings second) {
        return optionsOf(first).toMap().equals(optionsOf(second).toMap());
    }

    /** Includes the defaults, which Flink 2.4 leaves out. */
    static Configuration optionsOf(SavepointRestoreSettings settings) {
        Configuration options = Configuration.fromMap(Map.of(CLAIM_MODE, "NO_CLAIM", DROPS_STATE, "false"));
        SavepointRestoreSettings.toConfiguration(settings, options);
        return options;
    }

    private static boolean hasChangelog(SavepointRestoreSettings order) {
        try {
            return Snapshot.read(order.getRestorePath()).hasChangelog();
        } catch (IOException error) {
            LOG.info("Could not examine the state: {}", error.toString());
            return false;
        }
    }

    /** Names the options of the file to which the program has given another value. */
    Optional<String> overridesOf(Map<String, String> file) {
        return options.keySet().stream()
                .filter(key -> file.containsKey(key) && !plain(file.get(key)).equals(plain(options.get(key))))
                .map(key -> "`" + key + "` to " + options.get(key))
                .reduce((first, second) -> first + ", " + second)
                .map(list -> "the file has no effect where the program sets " + list);
    }

    /** Flink prints a parsed value in its own spelling. */
    private static String plain(String value) {
        String text = value.strip().toLowerCase(Locale.ROOT);
        try {
            boolean isNumber = text.matches("[\\d.]+");
            return Double.toString(
                    isNumber ? Double.parseDouble(text) : TimeUtils.parseDuration(text).toMillis());
        } catch (IllegalArgumentException isNoDuration) {
            return text.replace('-', '_');
        }
    }
}
