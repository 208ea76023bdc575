package io.slotkeeper.flink.launch;

import java.time.Duration;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.configuration.JobManagerOptions;

/** The plug-in's keys in Flink's configuration. {@code docs/flink/clusters.md} describes them. */
public final class Options {
    public static final ConfigOption<String> SERVERS =
            ConfigOptions.key("slotkeeper.servers").stringType().noDefaultValue();
    /** Only the path is an option, because Flink logs its configuration and shows it in the web UI. */
    public static final ConfigOption<String> TOKEN_FILE =
            ConfigOptions.key("slotkeeper.token-file").stringType().noDefaultValue();
    public static final ConfigOption<String> TLS_CA = ConfigOptions.key("slotkeeper.tls-ca").stringType().noDefaultValue();
    public static final ConfigOption<String> CLUSTER =
            ConfigOptions.key("slotkeeper.cluster").stringType().noDefaultValue();
    public static final ConfigOption<Duration> LEADER_LEASE =
            ConfigOptions.key("slotkeeper.leader.lease").durationType().defaultValue(Duration.ofSeconds(6));
    public static final ConfigOption<Duration> WORKER_LEASE =
            ConfigOptions.key("slotkeeper.taskmanager.lease").durationType().defaultValue(Duration.ofMinutes(1));
    public static final ConfigOption<Boolean> EXCLUSIVE =
            ConfigOptions.key("slotkeeper.taskmanager.exclusive").booleanType().defaultValue(false);
    public static final ConfigOption<Map<String, String>> LABELS =
            ConfigOptions.key("slotkeeper.taskmanager.labels").mapType().defaultValue(Map.of());

    public static final ConfigOption<Boolean> CHECKPOINT_AFTER_RESTART =
            ConfigOptions.key("slotkeeper.checkpoint-after-restart").booleanType().defaultValue(true);

    public static final ConfigOption<Boolean> COMPILE_LATER =
            ConfigOptions.key("slotkeeper.compile-later").booleanType().defaultValue(true);

    /** Whether a new version runs its {@code main()} beside the running one. */
    public static final ConfigOption<Boolean> HANDOVER =
            ConfigOptions.key("slotkeeper.handover").booleanType().defaultValue(true);

    // `slotkeeper flink up` sets the remaining keys from its own options.
    public static final ConfigOption<String> QUEUE =
            ConfigOptions.key("slotkeeper.queue").stringType().defaultValue("default");
    public static final ConfigOption<Integer> SPARE_COUNT =
            ConfigOptions.key("slotkeeper.spare-taskmanagers").intType().defaultValue(0);

    public static final ConfigOption<String> SPREAD = ConfigOptions.key("slotkeeper.spread").stringType().noDefaultValue();

    public static final ConfigOption<String> LAUNCHER =
            ConfigOptions.key("slotkeeper.launcher").stringType().defaultValue("flink");
    static final ConfigOption<Duration> KEEP_FOR =
            ConfigOptions.key("slotkeeper.keep-for").durationType().defaultValue(Duration.ZERO);
    public static final ConfigOption<Integer> PRIORITY = ConfigOptions.key("slotkeeper.priority").intType().defaultValue(0);
    public static final ConfigOption<String> FLINK_VERSION =
            ConfigOptions.key("slotkeeper.flink-version").stringType().noDefaultValue();
    /** Whether the ports need the cluster's key. */
    public static final ConfigOption<Boolean> TLS = ConfigOptions.key("slotkeeper.tls").booleanType().defaultValue(false);
    static final ConfigOption<String> APPLICATION_JAR =
            ConfigOptions.key("slotkeeper.application.jar").stringType().noDefaultValue();
    static final ConfigOption<String> APPLICATION_PYTHON =
            ConfigOptions.key("slotkeeper.application.python").stringType().noDefaultValue();
    public static final ConfigOption<String> APPLICATION_SQL =
            ConfigOptions.key("slotkeeper.application.sql").stringType().noDefaultValue();
    static final ConfigOption<String> APPLICATION_CLASS =
            ConfigOptions.key("slotkeeper.application.class").stringType().noDefaultValue();
    /** The version's folder in the store, if that has private files. */
    public static final ConfigOption<String> PRIVATE_DIR =
            ConfigOptions.key("slotkeeper.application.dir").stringType().noDefaultValue();
    public static final ConfigOption<String> IMAGE = ConfigOptions.key("slotkeeper.image").stringType().noDefaultValue();
    static final ConfigOption<String> CLAIM_MODE =
            ConfigOptions.key("slotkeeper.application.claim-mode").stringType().defaultValue("no_claim");
    /** Whether Slotkeeper started this process, in contrast to a standalone Flink that only uses the HA services. */
    public static final ConfigOption<Boolean> LAUNCHED =
            ConfigOptions.key("slotkeeper.launched").booleanType().defaultValue(false);
    /** Whether the process belongs to an application of {@code flink apply}. */
    public static final ConfigOption<Boolean> MANAGED =
            ConfigOptions.key("slotkeeper.managed").booleanType().defaultValue(false);
    /** Whether the TaskManager was started ahead of its use. */
    public static final ConfigOption<Boolean> SPARE =
            ConfigOptions.key("slotkeeper.spare").booleanType().defaultValue(false);

    /** The JobManager sets these two for {@code SqlRunner}. This one says that release 0.6.0 has started the file. */
    public static final ConfigOption<Boolean> UNDIVIDED_SQL =
            ConfigOptions.key("slotkeeper.undivided-sql").booleanType().defaultValue(false);
    /** Whether an earlier leader of this run has submitted a job. */
    public static final ConfigOption<Boolean> AFTER_FAILOVER =
            ConfigOptions.key("slotkeeper.after-failover").booleanType().defaultValue(false);

    private Options() {}

    /** Returns {@code flink.NAME}: the cluster's election, and the start of its job ids. */
    public static String qualifiedName(Configuration configuration) {
        String name = configuration
                .getOptional(CLUSTER)
                .orElseGet(() -> configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID).replaceFirst("^/", ""));
        if (!name.matches("[A-Za-z0-9_-]{1,64}")) {
            throw new IllegalConfigurationException(
                    "The cluster name `%s` must be 1 to 64 of A-Z a-z 0-9 _ -. Set %s.", name, CLUSTER.key());
        }
        return "flink." + name;
    }

    public static boolean isApplication(Configuration configuration) {
        return Stream.of(APPLICATION_JAR, APPLICATION_PYTHON, APPLICATION_SQL).anyMatch(configuration::contains);
    }

    public static boolean isAdaptive(Configuration configuration) {
        return configuration.getString("jobmanager.scheduler", "").equalsIgnoreCase("adaptive");
    }

    /** Whether ended jobs go to Flink's history server. */
    public static boolean archivesJobs(Configuration configuration) {
        return configuration.contains(JobManagerOptions.ARCHIVE_DIR);
    }

    public static Duration keepFor(Configuration configuration) {
        Duration keepFor = configuration.get(KEEP_FOR);
        if (keepFor.compareTo(Duration.ofDays(30)) > 0) {
            throw new IllegalConfigurationException("%s must be at most 30 days.", KEEP_FOR.key());
        }
        return keepFor;
    }

    /** Returns the value of a lease option, which must be between a second and an hour. */
    public static Duration lease(Configuration configuration, ConfigOption<Duration> option) {
        Duration lease = configuration.get(option);
        if (lease.compareTo(Duration.ofSeconds(1)) < 0 || lease.compareTo(Duration.ofHours(1)) > 0) {
            throw new IllegalConfigurationException("%s must be between 1 s and 1 h.", option.key());
        }
        return lease;
    }
}
