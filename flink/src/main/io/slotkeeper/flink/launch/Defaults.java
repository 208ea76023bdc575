package io.slotkeeper.flink.launch;

import io.slotkeeper.flink.ha.Plan;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.configuration.TaskManagerOptions;

/** The options in which a launched Flink differs from Flink's defaults. A value of the user always wins. */
public final class Defaults {
    /** Flink adds at least 169 characters for the folder of a RocksDB instance, which then has more than 251. */
    private static final int LOCAL_STATE_PATH_LENGTH = 83;

    private final Configuration configuration;

    Defaults(Configuration configuration) {
        this.configuration = configuration;
    }

    void setFor(Launch.Role role) {
        // A new leader waits this long for the running TaskManagers before it asks for more.
        set("resourcemanager.previous-worker.recovery.timeout", "5 s");
        // A cold leader answers later than Flink's 100 ms, and each repetition ends the registration before it.
        set("cluster.registration.initial-timeout", "2 s");
        set("slotmanager.requirement-check.delay", "10 ms");
        set("slotmanager.declare-needed-resource.delay", "10 ms");
        // Flink 1.20 ignores this key. Flink 2 also waits for all wanted slots, so it needs no pause between rescalings.
        set("jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling", "0 s",
                "jobmanager.adaptive-scheduler.scaling-interval.min");
        if (role != Launch.Role.CONTROLLER && gainsFromLocalState()) {
            set("execution.state-recovery.from-local", "true", "state.backend.local-recovery");
        }
        if (role == Launch.Role.TASKMANAGER) {
            lengthenLocalStatePath();
        }

        if (Options.isApplication(configuration)) {
            // `execute()` then blocks, as after `flink run`.
            set("execution.attached", "true");
        }

        if (role == Launch.Role.MANAGED) {
            set("execution.checkpointing.interval", "1 min");
            // Flink delays its end by this time if a killed controller has left a result unread.
            set("rest.async.store-duration", "30 s");
            if (Options.archivesJobs(configuration)) {
                // An upgrade waits until the program has seen the end of its job.
                set("client.retry-period", "200 ms");
            }
        }
    }

    /** Only incremental RocksDB keeps its local copy as links, without writing it twice. */
    private boolean gainsFromLocalState() {
        // With local state, the adaptive scheduler leaves TaskManagers half used after it scales in (FLINK-33977).
        boolean blocksScalingIn =
                Options.isAdaptive(configuration) && configuration.get(TaskManagerOptions.NUM_TASK_SLOTS) > 1;
        return configuration.get(StateBackendOptions.STATE_BACKEND).equalsIgnoreCase("rocksdb")
                && configuration.get(CheckpointingOptions.INCREMENTAL_CHECKPOINTS) && !blocksScalingIn;
    }

    /**
     * Flink names RocksDB's log file after the instance's whole path, unless that exceeds 251 characters (FLINK-31743).
     * It overlooks the longer paths of the temporary instances of a rescaling, which then fail with "File name too long".
     */
    private void lengthenLocalStatePath() {
        Path scratch = Launch.scratchDirectory();
        int missing = LOCAL_STATE_PATH_LENGTH - scratch.toString().length();
        boolean isChosen = configuration.contains(CoreOptions.TMP_DIRS)
                || Stream.of("process.working-dir", "state.backend.rocksdb.log.dir").anyMatch(configuration::containsKey)
                || !scratch.toString().equals(System.getProperty("java.io.tmpdir"));
        if (missing > 0 && !isChosen) {
            set("process.taskmanager.working-dir", scratch.resolve("state" + "_".repeat(missing)).toString());
        }
    }

    /** Set for each job, because a strategy of the cluster would also restart a job without checkpoints for ever. */
    public static void setRestartStrategy(Plan plan, Configuration cluster) {
        Configuration job = plan.configuration();
        boolean isChosen =
                Stream.of(job, cluster).anyMatch(given -> given.contains(RestartStrategyOptions.RESTART_STRATEGY));
        if (isChosen || !plan.takesCheckpoints()) {
            return;
        }

        // Without a type, Flink ignores the strategy's other options. They must not take effect now.
        if (job.keySet().stream().noneMatch(key -> key.startsWith("restart-strategy."))) {
            job.setString("restart-strategy.type", "exponential-delay");
            job.setString("restart-strategy.exponential-delay.initial-backoff", "50 ms");
            job.setString("restart-strategy.exponential-delay.backoff-multiplier", "2");
            job.setString("restart-strategy.exponential-delay.reset-backoff-threshold", "2 min");
        }
    }

    private void set(String key, String value, String... olderKeys) {
        if (!configuration.containsKey(key) && Stream.of(olderKeys).noneMatch(configuration::containsKey)) {
            configuration.setString(key, value);
        }
    }
}
