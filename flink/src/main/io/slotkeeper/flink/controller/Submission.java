package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ha.Plan;
import java.io.IOException;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.TreeMap;
import org.apache.flink.configuration.Configuration;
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
    /** Of its Kafka sinks, or 0. */
    long transactionTimeoutMs;
    Map<String, String> options = new TreeMap<>();

    /** Compares a plan with the order, and makes it restore as ordered. */
    static Submission enforce(
            Plan plan, SavepointRestoreSettings order, boolean usesChangelog, boolean isStrict) {
        Submission submission = new Submission();
        plan.configuration().toMap().forEach((key, value) -> {
            if (key.matches(REPORTED) && value.length() <= VALUE_CHARS_MAX) {
                submission.options.put(key, value);
            }
        });
        submission.difference = differenceOf(plan, order);
        submission.isRefused = isStrict && submission.difference != null;
        Configuration restore = optionsOf(order);
        boolean isChangelogOn = plan.configuration()
                .getOptional(StateChangelogOptions.ENABLE_STATE_CHANGE_LOG)
                .orElse(usesChangelog);
        if (order.restoreSavepoint() && modeOf(order).equals("NO_CLAIM")
                && (isChangelogOn || hasChangelog(order))) {
            // The changelog cannot take the full checkpoint that NO_CLAIM needs. LEGACY deletes nothing
            // either.
            restore.setString(CLAIM_MODE, "LEGACY");
        }
        plan.restore(SavepointRestoreSettings.fromConfiguration(restore));
        // ForSt reads the mode from here, to decide whether it may take over files.
        plan.configuration().setString(CLAIM_MODE, restore.getString(CLAIM_MODE, ""));
        return submission;
    }

    /** Refuses a new version whose transactions would all expire. */
    void checkTransactions(Plan plan, boolean isStrict) {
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

    private static Configuration optionsOf(SavepointRestoreSettings settings) {
        Configuration options = new Configuration();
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
