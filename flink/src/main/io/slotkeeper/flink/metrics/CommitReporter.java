package io.slotkeeper.flink.metrics;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.TransactionTimes;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.MetricOptions;
import org.apache.flink.metrics.Counter;
import org.apache.flink.metrics.Metric;
import org.apache.flink.metrics.MetricConfig;
import org.apache.flink.metrics.MetricGroup;
import org.apache.flink.metrics.reporter.MetricReporter;
import org.apache.flink.metrics.reporter.MetricReporterFactory;
import org.apache.flink.runtime.metrics.MetricNames;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Watches the counter {@code failedCommittables} in a TaskManager. Kafka's sink only counts and logs a lost commit.
 *
 * <p>Flink's REST API would not do: it answers from a cache, and forgets the counters of a task that restarts.
 */
public final class CommitReporter implements MetricReporterFactory, MetricReporter {
    private static final Logger LOG = LoggerFactory.getLogger(CommitReporter.class);
    private static final String NAME = "slotkeeper";
    private static final Duration INTERVAL = Duration.ofMillis(200);
    private static final int SINK_CHARS_MAX = 100;
    /** Flink creates the reporter, and gives it no way to the configuration. */
    private static final Map<String, FailedCommit> UNSENT = new ConcurrentHashMap<>();

    private final Map<Metric, Committer> committers = new ConcurrentHashMap<>();
    /** The counter of each task attempt, which rises until the task has restored. */
    private final Map<String, Counter> restoreTimes = new ConcurrentHashMap<>();
    private final Thread watcher = Threads.create("commit-watch", this::watch);

    /** One subtask of a sink. */
    private final class Committer {
        private final Counter failures;
        private final MetricGroup group;
        private long seen;
        private long lastRestoreTime = -1;
        private boolean hasRestored;

        private Committer(Counter failures, MetricGroup group) {
            this.failures = failures;
            this.group = group;
        }

        private synchronized void check() {
            long count = failures.getCount();
            if (count > seen) {
                FailedCommit failed = new FailedCommit();
                failed.at = System.currentTimeMillis();
                failed.sink = JobReport.shorten(group.getAllVariables().getOrDefault("<operator_name>", ""), SINK_CHARS_MAX);
                UNSENT.put(hasRestored ? FailedCommit.WHILE_RUNNING : FailedCommit.AT_RESTORE, failed);
            }
            seen = count;

            long restoreTime = Optional.ofNullable(restoreTimes.get(attemptOf(group))).map(Counter::getCount).orElse(0L);
            hasRestored |= restoreTime == lastRestoreTime;
            lastRestoreTime = restoreTime;
        }
    }

    /** Adds this reporter to a TaskManager of {@code flink apply}. */
    public static void enable(Configuration configuration) {
        if (!configuration.get(Options.MANAGED)) {
            return;
        }

        configuration.setString("metrics.reporter." + NAME + ".factory.class", CommitReporter.class.getName());
        configuration.getOptional(MetricOptions.REPORTERS_LIST)
                .filter(names -> !names.isBlank())
                .ifPresent(names -> configuration.set(MetricOptions.REPORTERS_LIST, names + "," + NAME));
        Threads.create("commit-report", () -> send(configuration)).start();
    }

    private static void send(Configuration configuration) {
        Inbox inbox = new Inbox(configuration);
        while (Threads.pause(INTERVAL)) {
            UNSENT.forEach((key, failed) -> {
                try {
                    failed.clusterId = configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID);
                    if (key.equals(FailedCommit.WHILE_RUNNING)
                            || TransactionTimes.mayHaveExpired(new Election(configuration))) {
                        inbox.put(key, Api.JSON.valueToTree(failed).toString());
                    }
                    UNSENT.remove(key, failed);
                } catch (ApiException error) {
                    LOG.warn("Could not report a failed commit yet: {}", error.getMessage());
                }
            });
        }
    }

    private void watch() {
        while (Threads.pause(INTERVAL)) {
            committers.values().forEach(Committer::check);
        }
    }

    private static String attemptOf(MetricGroup group) {
        return group.getAllVariables().getOrDefault("<task_attempt_id>", "");
    }

    @Override
    public MetricReporter createMetricReporter(Properties properties) {
        return this;
    }

    @Override
    public void open(MetricConfig config) {
        watcher.start();
    }

    @Override
    public void close() {
        watcher.interrupt();
    }

    @Override
    public void notifyOfAddedMetric(Metric metric, String name, MetricGroup group) {
        if (name.equals(MetricNames.FAILED_COMMITTABLES) && metric instanceof Counter) {
            committers.put(metric, new Committer((Counter) metric, group));
        } else if (name.equals(MetricNames.INITIALIZATION_TIME) && metric instanceof Counter) {
            restoreTimes.put(attemptOf(group), (Counter) metric);
        }
    }

    @Override
    public void notifyOfRemovedMetric(Metric metric, String name, MetricGroup group) {
        Optional.ofNullable(committers.remove(metric)).ifPresent(Committer::check);
        if (name.equals(MetricNames.INITIALIZATION_TIME)) {
            restoreTimes.remove(attemptOf(group), metric);
        }
    }
}
