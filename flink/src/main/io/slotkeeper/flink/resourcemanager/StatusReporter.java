package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.RestorePoint;
import io.slotkeeper.flink.ha.ClusterStore;
import io.slotkeeper.flink.ha.LeaderSession;
import io.slotkeeper.flink.launch.Options;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.BooleanSupplier;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStats;
import org.apache.flink.runtime.checkpoint.SavepointType;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.dispatcher.DispatcherId;
import org.apache.flink.runtime.executiongraph.ArchivedExecutionGraph;
import org.apache.flink.runtime.messages.webmonitor.JobDetails;
import org.apache.flink.runtime.rpc.RpcService;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.apache.flink.util.ExceptionUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Keeps the record {@code status} current for one term, so that the command line needs no access to Flink.
 *
 * <p>The record {@code failure} says why the last JobManager exited, until a later one has lasted.
 */
final class StatusReporter {
    private static final Logger LOG = LoggerFactory.getLogger(StatusReporter.class);
    private static final Duration INTERVAL = Duration.ofSeconds(2);
    private static final Duration TIMEOUT = Duration.ofSeconds(10);
    private static final String FAILURE = "failure";
    private static final int FAILURE_KEPT_INTERVALS = 15;
    /** Keeps the record below its limit of 64 KiB. */
    private static final int JOBS_MAX = 20;

    final RpcService rpc;

    private final Election election;
    private final LeaderSession session;
    private final boolean isApplication;
    private final boolean isManaged;
    private final String clusterId;

    private volatile Dispatcher dispatcher;
    private boolean hasReadPrevious;
    private Map<JobID, ObjectNode> ended = Map.of();
    private List<ObjectNode> written;
    /** The last report of each job by its id, at first from the previous leader. */
    private final Map<String, JsonNode> previous = new HashMap<>();

    StatusReporter(Configuration configuration, RpcService rpc, LeaderSession session) {
        this.rpc = rpc;
        this.session = session;
        election = new Election(configuration);
        isApplication = Options.isApplication(configuration);
        isManaged = configuration.get(Options.MANAGED);
        clusterId = configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID);
    }

    /** Reports until the thread is interrupted. */
    void run(BooleanSupplier wantsTaskManager) {
        boolean wanted = false;
        boolean isFailureCleared = false;
        for (long intervals = 0; Threads.pause(INTERVAL); intervals++) {
            boolean wants = wantsTaskManager.getAsBoolean();
            try {
                // Where there is room, Slotkeeper grants a TaskManager well within one interval.
                report(wanted && wants);
                if (!isFailureCleared && intervals >= FAILURE_KEPT_INTERVALS) {
                    election.delete(term(), FAILURE, TIMEOUT);
                    isFailureCleared = true;
                }
            } catch (InterruptedException closing) {
                return;
            } catch (Exception error) {
                LOG.info("Could not report the jobs' status: {}", error.toString());
            }
            wanted = wants;
        }
    }

    /** Reports once more when the cluster ends. Returns the application's exception, which Flink omits. */
    synchronized Optional<String> finish() {
        try {
            if (!session.leadership.isEarly()) {
                report(false);
            }
            return isApplication ? dispatcher().applicationFailure().map(JobReport::rootCause) : Optional.empty();
        } catch (Exception error) {
            LOG.warn("Could not report the jobs' final status.", error);
            return Optional.empty();
        }
    }

    void reportFatal(Throwable error) {
        try {
            // A short limit, because the next JobManager waits for this one's exit.
            election.put(term(), FAILURE, JobReport.rootCause(ExceptionUtils.stringifyException(error)), INTERVAL);
        } catch (ApiException refused) {
            LOG.debug("Could not record the failure.", refused);
        }
    }

    private synchronized void report(boolean lacksRoom) throws Exception {
        if (!hasReadPrevious) {
            election.read("status", JsonNode.class).ifPresent(status -> remember(status.path("jobs")));
            hasReadPrevious = true;
        }
        List<JobDetails> jobs = new ArrayList<>(dispatcher().jobs());
        jobs.sort(Comparator.comparingLong(JobDetails::getStartTime).reversed());
        List<ObjectNode> reports = new ArrayList<>();
        Map<JobID, ObjectNode> endedNow = new HashMap<>();
        for (JobDetails job : jobs) {
            ObjectNode report = ended.get(job.getJobId());
            if (report == null) {
                ExecutionGraphInfo details = dispatcher.job(job.getJobId());
                updateRestorePoint(details.getArchivedExecutionGraph());
                report = JobReport.of(
                        details, lacksRoom, previous.getOrDefault(job.getJobId().toString(), MissingNode.getInstance()));
            }
            if (job.getStatus().isGloballyTerminalState()) {
                endedNow.put(job.getJobId(), report);
            }
            reports.add(report);
        }
        ended = endedNow;
        if (!reports.isEmpty()) {
            remember(reports);
        }
        Set<ObjectNode> over = Set.copyOf(ended.values());
        reports.sort(Comparator.comparing((ObjectNode report) -> !report.has("error")).thenComparing(over::contains));
        List<ObjectNode> shown = reports.subList(0, Math.min(reports.size(), JOBS_MAX));
        if (!shown.equals(written)) {
            written = null;
            election.putJson(term(), "status", Map.of("term", term(), "jobs", shown));
            written = shown;
        }
    }

    private void remember(Iterable<? extends JsonNode> reports) {
        previous.clear();
        reports.forEach(report -> previous.put(report.path("id").asText(), report));
    }

    /** Flink deletes a finished job's checkpoints. Its state goes on only if it stopped with a savepoint. */
    private void updateRestorePoint(ArchivedExecutionGraph job) throws ApiException {
        if (!isApplication || job.getState() != JobStatus.FINISHED || job.getCheckpointStatsSnapshot() == null) {
            return;
        }
        RestorePoint point = new RestorePoint(election, term(), clusterId);
        CompletedCheckpointStats savepoint = job.getCheckpointStatsSnapshot().getHistory().getLatestSavepoint();
        SavepointType type = savepoint == null ? null : (SavepointType) savepoint.getProperties().getCheckpointType();
        if (type != null && type.getPostCheckpointAction() == SavepointType.PostCheckpointAction.SUSPEND) {
            point.set(savepoint.getExternalPath(), false);
        } else if (!isManaged) {
            point.clear();
        }
    }

    /** Waits for the dispatcher's address, because {@code main()} can fail before Flink publishes it. */
    Dispatcher dispatcher() throws Exception {
        Stopwatch waited = new Stopwatch();
        while (dispatcher == null) {
            Optional<String> address = session.addressOf(ClusterStore.DISPATCHER);
            if (address.isPresent()) {
                DispatcherId id = DispatcherId.fromUuid(session.id);
                dispatcher = new Dispatcher(rpc.connect(address.get(), id, DispatcherGateway.class).get(), TIMEOUT);
            } else if (waited.exceeds(TIMEOUT) || !Threads.pause(Threads.RETRY_DELAY)) {
                throw new IOException("The dispatcher has not started yet.");
            }
        }
        return dispatcher;
    }

    private long term() {
        return session.leadership.term;
    }
}
