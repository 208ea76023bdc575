package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Options;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Callable;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStats;
import org.apache.flink.runtime.executiongraph.ArchivedExecutionGraph;
import org.apache.flink.runtime.jobgraph.tasks.CheckpointCoordinatorConfiguration;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Requests checkpoints after a restart, because a transactional sink shows nothing until the next one.
 *
 * <p>The first comes when records flow, and the second when the sources have read their backlog.
 */
final class RestartCheckpoints {
    private static final Logger LOG = LoggerFactory.getLogger(RestartCheckpoints.class);
    private static final Duration POLL_MIN = Duration.ofMillis(40);
    private static final Duration POLL_MAX = Duration.ofSeconds(5);
    /** A source that has been silent for so long has nothing to read. */
    private static final Duration IDLE_AFTER = Duration.ofSeconds(5);
    /** For the other subtasks, once one has read a record. */
    private static final Duration STRAGGLER_WAIT = Duration.ofMillis(500);
    private static final Duration BACKLOG_WAIT = Duration.ofMinutes(10);
    private static final Duration RECOVERY_MAX = Duration.ofSeconds(30);

    private final StatusReporter reporter;
    private final boolean isEnabled;
    private final Map<JobID, Thread> watchers = new HashMap<>();
    private final Stopwatch recovery = new Stopwatch();
    private boolean isClosed;

    RestartCheckpoints(Configuration configuration, StatusReporter reporter) {
        this.reporter = reporter;
        // With that interval, the user has chosen when a job that catches up takes checkpoints.
        isEnabled = configuration.get(Options.CHECKPOINT_AFTER_RESTART)
                && !configuration.containsKey("execution.checkpointing.interval-during-backlog");
    }

    synchronized void noteRestore(JobID job) {
        if (isEnabled && !isClosed) {
            watchers.values().removeIf(watcher -> !watcher.isAlive());
            if (watchers.isEmpty()) {
                recovery.reset();
            }

            Thread watcher = Threads.create("restart-checkpoint", () -> watch(job));
            Optional.ofNullable(watchers.put(job, watcher)).ifPresent(Thread::interrupt);
            watcher.start();
        }
    }

    /** Whether a job that has just restarted still has to commit its backlog. */
    synchronized boolean isRecovering() {
        return !recovery.exceeds(RECOVERY_MAX) && watchers.values().stream().anyMatch(Thread::isAlive);
    }

    synchronized void close() {
        isClosed = true;
        watchers.values().forEach(Thread::interrupt);
    }

    private void watch(JobID job) {
        try {
            Dispatcher dispatcher = reporter.dispatcher();
            waitUntil(() -> {
                ArchivedExecutionGraph graph = dispatcher.job(job).getArchivedExecutionGraph();
                return JobReport.runningSince(graph) != 0 || graph.getState().isTerminalState();
            }, ChronoUnit.FOREVER.getDuration());
            if (!hasRestarted(dispatcher.job(job))) {
                return;
            }

            SourceProgress sources = new SourceProgress(dispatcher, reporter.rpc, job);
            if (waitUntil(() -> sources.measure().hasRead(), IDLE_AFTER)) {
                waitUntil(() -> sources.haveAllRead() || sources.measure().haveAllRead(), STRAGGLER_WAIT);
            }
            checkpoint(dispatcher, job, "the tasks run");

            if (waitUntil(() -> sources.measure().hasCaughtUp(), BACKLOG_WAIT)) {
                checkpoint(dispatcher, job, "the backlog is read");
            }
        } catch (InterruptedException replaced) {
            LOG.debug("Job {} restarts again, or the leadership has ended.", job);
        } catch (Exception error) {
            LOG.info("Job {} took no checkpoint after its restart: {}", job, error.toString());
        }
    }

    /** False for the first start of a job without state, and for a job without periodic checkpoints. */
    private static boolean hasRestarted(ExecutionGraphInfo job) {
        ArchivedExecutionGraph graph = job.getArchivedExecutionGraph();
        CheckpointCoordinatorConfiguration settings = graph.getCheckpointCoordinatorConfiguration();
        if (graph.getState() != JobStatus.RUNNING || settings == null || !settings.isCheckpointingEnabled()) {
            return false;
        }
        return graph.getCheckpointStatsSnapshot().getLatestRestoredCheckpoint() != null
                || job.getExceptionHistory().iterator().hasNext();
    }

    /** Flink applies the minimum pause only to its own checkpoints. */
    private static void checkpoint(Dispatcher dispatcher, JobID job, String reason) throws Exception {
        ArchivedExecutionGraph graph = dispatcher.job(job).getArchivedExecutionGraph();
        long pauseMs = graph.getCheckpointCoordinatorConfiguration().getMinPauseBetweenCheckpoints();
        long lastAt = JobReport.latestCheckpoint(graph).map(CompletedCheckpointStats::getLatestAckTimestamp).orElse(0L);
        Thread.sleep(Math.max(0, lastAt + pauseMs - System.currentTimeMillis()));

        LOG.info("Requesting a checkpoint of job {}, because {}.", job, reason);
        dispatcher.checkpoint(job);
    }

    /** Asks less often as time goes on, and the longer an answer takes. */
    private static boolean waitUntil(Callable<Boolean> condition, Duration limit) throws Exception {
        Stopwatch waited = new Stopwatch();
        while (!waited.exceeds(limit)) {
            Stopwatch asked = new Stopwatch();
            if (condition.call()) {
                return true;
            }

            Duration pause = Collections.max(List.of(POLL_MIN, waited.elapsed().dividedBy(20), asked.elapsed()));
            Thread.sleep(Math.min(pause.toMillis(), POLL_MAX.toMillis()));
        }
        return false;
    }
}
