package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.Preparation;
import io.slotkeeper.flink.ha.LeaderSession;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.warmup.WarmJobManager;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.ApplicationStatus;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.resourcemanager.active.AbstractResourceManagerDriver;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * Gets Flink's TaskManagers from Slotkeeper. Each TaskManager is one allocation, whose id is its resource id.
 *
 * <ul>
 *   <li>A request waits for as long as Flink wants the TaskManager. A lack of capacity is not a failure.
 *   <li>Events report the end of a TaskManager at once. A regular listing catches any end that they missed.
 *   <li>The ResourceManager's main thread owns the state and blocks on Slotkeeper only to start and to end.
 *   <li>If the answer to a request is lost for good, Flink rejects the unknown TaskManager, which then exits.
 *   <li>The driver of an early leader does nothing until that is elected.
 * </ul>
 */
final class WorkerDriver extends AbstractResourceManagerDriver<ResourceID> {
    private static final Duration LISTING_INTERVAL = Duration.ofSeconds(10);
    private static final Duration UPKEEP_INTERVAL = Duration.ofSeconds(2);
    /** Each waiting request holds a thread and a connection. Further requests take turns with these. */
    private static final int WAITING_REQUESTS_MAX = 64;

    private final WorkerJob job;
    private final StatusReporter reporter;
    private final Inbox inbox;
    private final Evacuation evacuation;
    private final Leadership leadership;
    private final SparePool spares;
    private final Admission admission;
    private final RestartCheckpoints checkpoints;
    private final Thread upkeep = Threads.create("worker-upkeep", this::keepUp);
    private final Thread reports = Threads.create("status", this::reportStatus);
    private final Thread watcher = Threads.create("worker-watch", this::watch);
    private final Thread heartbeats = Threads.create("worker-heartbeat", this::sendHeartbeats);
    private final ExecutorService requests =
            Executors.newFixedThreadPool(WAITING_REQUESTS_MAX, work -> Threads.create("worker-request", work));
    private final ExecutorService releases =
            Executors.newSingleThreadExecutor(work -> Threads.create("worker-release", work));

    /** The TaskManagers that Flink knows, by allocation id. The watcher's thread reads it too. */
    private final Map<String, ResourceID> workers = new ConcurrentHashMap<>();
    private final Map<TaskExecutorProcessSpec, Demand> demands = new HashMap<>();
    private boolean recovered;
    private volatile boolean wantsTaskManager;
    private volatile boolean claimed;
    private volatile boolean closed;

    /**
     * The TaskManagers of one size that Flink waits for. A grant goes to the oldest future, so a request stays useful
     * when Flink cancels a future and asks again, as it does around every restart of a job.
     */
    private static final class Demand {
        private final Deque<CompletableFuture<ResourceID>> futures = new ArrayDeque<>();
        private int requestsRunning;
    }

    WorkerDriver(
            Configuration configuration, LeaderSession session, WorkerJob job, StatusReporter reporter, String restAddress) {
        super(configuration, new Configuration());
        this.job = job;
        this.reporter = reporter;
        inbox = new Inbox(configuration);
        leadership = session.leadership;
        spares = new SparePool(job, () -> inMainThread(() -> demands.keySet().forEach(this::startRequests)));
        evacuation = new Evacuation(configuration, restAddress, job, spares, workers.keySet());
        admission = new Admission(configuration, job);
        checkpoints = new RestartCheckpoints(configuration, reporter);
        session.onRestore(checkpoints::noteRestore);
    }

    @Override
    protected void initializeInternal() {
        // Flink publishes its address after this call, and ends a TaskManager that registers before it is recovered.
        try {
            if (!leadership.isEarly()) {
                recover();
            }
        } catch (ApiException error) {
            log.warn("Could not take over the TaskManagers yet: {}", error.getMessage());
        }
        watcher.start();
        reports.start();
    }

    private void reportStatus() {
        if (leadership.awaitElection()) {
            WarmJobManager.lead(flinkConfig);
            reporter.run(() -> wantsTaskManager);
        }
    }

    private void keepUp() {
        while (Threads.pause(UPKEEP_INTERVAL)) {
            try {
                // A session cluster without work needs no spare.
                int configured = workers.isEmpty() ? 0 : flinkConfig.get(Options.SPARE_COUNT);
                spares.shrinkTo(Math.max(configured, evacuation.step()));
                if (!wantsTaskManager && spares.isCalm() && !checkpoints.isRecovering()) {
                    spares.growTo(configured);
                }
                admission.step(!workers.isEmpty(), wantsTaskManager);
            } catch (IOException error) {
                log.info("Could not look after spares and drained machines: {}", error.toString());
            }
        }
    }

    @Override
    public CompletableFuture<ResourceID> requestResource(TaskExecutorProcessSpec spec) {
        CompletableFuture<ResourceID> future = new CompletableFuture<>();
        demands.computeIfAbsent(spec, key -> new Demand()).futures.add(future);
        // Flink must have the future before a spare completes it.
        inMainThread(() -> startRequests(spec));
        return future;
    }

    private void startRequests(TaskExecutorProcessSpec spec) {
        Demand demand = demands.get(spec);
        demand.futures.removeIf(CompletableFuture::isDone);
        giveSpares(demand);
        wantsTaskManager = demands.values().stream().anyMatch(any -> !any.futures.isEmpty());
        job.placement.block(getBlockedNodeRetriever().getAllBlockedNodeIds());
        while (recovered && !closed && demand.requestsRunning < Math.min(demand.futures.size(), WAITING_REQUESTS_MAX)) {
            demand.requestsRunning++;
            requests.execute(() -> request(spec));
        }
    }

    private void giveSpares(Demand demand) {
        while (!demand.futures.isEmpty()) {
            Optional<JsonNode> spare = spares.take();
            if (spare.isEmpty()) {
                return;
            }
            give(demand, workerOf(spare.get()));
            admitIfSpare(spare.get());
        }
    }

    private void give(Demand demand, ResourceID worker) {
        workers.put(worker.getResourceIdString(), worker);
        demand.futures.remove().complete(worker);
    }

    private void request(TaskExecutorProcessSpec spec) {
        try {
            JsonNode allocation = job.allocate(spec);
            inMainThread(() -> finishRequest(spec, workerOf(allocation), null));
        } catch (ApiException error) {
            log.info("Still waiting for a TaskManager: {}", error.getMessage());
            Threads.pause(Threads.RETRY_DELAY);
            boolean isTemporary =
                    error.is("insufficient_resources", "unknown_job", "stale_job_master", ApiException.UNAVAILABLE);
            inMainThread(() -> finishRequest(spec, null, isTemporary ? null : error));
        }
    }

    private void finishRequest(TaskExecutorProcessSpec spec, ResourceID granted, ApiException refusal) {
        Demand demand = demands.get(spec);
        demand.requestsRunning--;
        demand.futures.removeIf(CompletableFuture::isDone);
        if (granted != null && demand.futures.isEmpty()) {
            releaseResource(granted);
        } else if (granted != null) {
            give(demand, granted);
        } else if (refusal != null && !demand.futures.isEmpty()) {
            demand.futures.remove().completeExceptionally(refusal);
        }
        startRequests(spec);
    }

    @Override
    public void releaseResource(ResourceID worker) {
        workers.remove(worker.getResourceIdString());
        if (!closed) {
            releases.execute(() -> release(worker.getResourceIdString()));
        }
    }

    private void release(String allocationId) {
        while (!closed) {
            try {
                job.release(Set.of(allocationId));
                return;
            } catch (ApiException error) {
                log.warn("Could not release the TaskManager {}: {}", allocationId, error.getMessage());
                if (!error.is(ApiException.UNAVAILABLE)) {
                    return;
                }
            }
        }
    }

    private void admitIfSpare(JsonNode allocation) {
        if (closed || !WorkerJob.hasStartedAsSpare(allocation)) {
            return;
        }
        releases.execute(() -> {
            try {
                inbox.admit(WorkerJob.idOf(allocation));
            } catch (ApiException error) {
                log.warn("Could not admit a spare TaskManager yet: {}", error.getMessage());
                Threads.pause(Threads.RETRY_DELAY);
                inMainThread(() -> admitIfSpare(allocation));
            }
        });
    }

    private void watch() {
        while (!closed && leadership.awaitElection()) {
            try {
                if (!claimed) {
                    recover();
                }
                job.followEnds(reportMissingWorkers(), LISTING_INTERVAL, this::reportEnd);
            } catch (IOException error) {
                if (!closed) {
                    log.warn("Could not follow the TaskManagers' allocations: {}", error.toString());
                }
                Threads.pause(Threads.RETRY_DELAY);
            }
        }
    }

    /** Takes over the TaskManagers of the previous leader. */
    private void recover() throws ApiException {
        // The first leader needs all spares that the controller has started for it.
        boolean keepsSpares = flinkConfig.get(Options.SPARE_COUNT) > 0 && job.wasClaimed();
        job.claim();
        List<JsonNode> own = job.allocations().items.stream().filter(job::isOwn).collect(Collectors.toList());
        if (keepsSpares) {
            Predicate<JsonNode> isUnused = inbox.unusedSpares();
            own.stream().filter(isUnused).forEach(spares::add);
            own.removeIf(isUnused);
        }

        List<ResourceID> found = own.stream().map(WorkerDriver::workerOf).collect(Collectors.toList());
        found.forEach(worker -> workers.put(worker.getResourceIdString(), worker));
        inMainThread(() -> {
            getResourceEventHandler().onPreviousAttemptWorkersRecovered(found);
            own.forEach(this::admitIfSpare);
            recovered = true;
            demands.keySet().forEach(this::startRequests);
        });
        claimed = true;
        heartbeats.start();
        upkeep.start();
    }

    /** Reports the known TaskManagers that a new listing lacks, and returns the listing's revision. */
    private long reportMissingWorkers() throws ApiException {
        // Copied first: a TaskManager that is granted during the listing may be absent from it.
        Set<String> missing = new HashSet<>(workers.keySet());
        Api.Listing listing = job.allocations();
        listing.items.forEach(allocation -> missing.remove(allocation.path("allocation_id").asText()));
        missing.forEach(this::reportEnd);
        return listing.revision;
    }

    private void reportEnd(String allocationId) {
        spares.remove(allocationId);
        String diagnostics = job.examineEnd(allocationId);
        inMainThread(() -> {
            ResourceID worker = workers.remove(allocationId);
            if (worker != null) {
                getResourceEventHandler().onWorkerTerminated(worker, diagnostics);
            }
        });
    }

    private void sendHeartbeats() {
        while (!closed && Threads.pause(job.lease.dividedBy(6))) {
            try {
                job.heartbeat();
            } catch (ApiException error) {
                log.warn("Could not renew the TaskManagers' lease: {}", error.getMessage());
            }
        }
    }

    @Override
    public void deregisterApplication(ApplicationStatus status, String diagnostics) throws ApiException {
        terminate();
        String cause = reporter.finish().orElse(diagnostics);
        if (leadership.isEarly()) {
            Preparation.fail(flinkConfig, cause == null ? "its program has submitted no job" : JobReport.rootCause(cause));
        } else {
            job.endCluster(status.name(), cause);
        }
    }

    /** Ends this leadership's work. The TaskManagers keep running for the next leader. */
    @Override
    public void terminate() {
        closed = true;
        watcher.interrupt();
        reports.interrupt();
        heartbeats.interrupt();
        upkeep.interrupt();
        checkpoints.close();
        requests.shutdownNow();
        releases.shutdownNow();
    }

    private void inMainThread(Runnable action) {
        try {
            getMainThreadExecutor().execute(() -> {
                if (!closed) {
                    action.run();
                }
            });
        } catch (RejectedExecutionException stopped) {
            log.debug("The ResourceManager has stopped.", stopped);
        }
    }

    private static ResourceID workerOf(JsonNode allocation) {
        return new ResourceID(allocation.path("allocation_id").asText(), allocation.path("task_manager_id").asText());
    }
}
