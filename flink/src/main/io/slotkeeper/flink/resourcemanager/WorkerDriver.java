package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Options;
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
 * </ul>
 */
final class WorkerDriver extends AbstractResourceManagerDriver<ResourceID> {
    private static final Duration LISTING_INTERVAL = Duration.ofSeconds(10);
    /** Each waiting request holds a thread and a connection. Further requests take turns with these. */
    private static final int WAITING_REQUESTS_MAX = 64;

    private final WorkerJob job;
    private final StatusReporter reporter;
    private final Inbox inbox;
    private final Evacuation evacuation;
    private final Thread evacuator;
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

    WorkerDriver(Configuration configuration, WorkerJob job, StatusReporter reporter, String restAddress) {
        super(configuration, new Configuration());
        this.job = job;
        this.reporter = reporter;
        inbox = new Inbox(configuration);
        evacuation = new Evacuation(configuration, restAddress, job, workers.keySet());
        evacuator = Threads.create("evacuation", evacuation::run);
    }

    @Override
    protected void initializeInternal() {
        // Flink publishes its address after this call, and ends a TaskManager that registers before it is recovered.
        try {
            recover();
        } catch (ApiException error) {
            log.warn("Could not take over the TaskManagers yet: {}", error.getMessage());
        }
        watcher.start();
        reports.start();
    }

    private void reportStatus() {
        reporter.run(() -> wantsTaskManager);
    }

    @Override
    public CompletableFuture<ResourceID> requestResource(TaskExecutorProcessSpec spec) {
        CompletableFuture<ResourceID> future = new CompletableFuture<>();
        demands.computeIfAbsent(spec, key -> new Demand()).futures.add(future);
        startRequests(spec);
        return future;
    }

    private void startRequests(TaskExecutorProcessSpec spec) {
        Demand demand = demands.get(spec);
        demand.futures.removeIf(CompletableFuture::isDone);
        wantsTaskManager = demands.values().stream().anyMatch(any -> !any.futures.isEmpty());
        job.avoid(getBlockedNodeRetriever().getAllBlockedNodeIds());
        while (recovered && !closed && demand.requestsRunning < Math.min(demand.futures.size(), WAITING_REQUESTS_MAX)) {
            demand.requestsRunning++;
            requests.execute(() -> request(spec));
        }
    }

    private void request(TaskExecutorProcessSpec spec) {
        try {
            Optional<JsonNode> spare = evacuation.takeSpare();
            JsonNode allocation = spare.isPresent() ? spare.get() : job.allocate(spec);
            inMainThread(() -> {
                finishRequest(spec, workerOf(allocation), null);
                admitIfSpare(allocation);
            });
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
            workers.put(granted.getResourceIdString(), granted);
            demand.futures.remove().complete(granted);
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
        if (closed || !WorkerJob.hasOption(allocation, Options.SPARE.key() + "=true")) {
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
        while (!closed) {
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
        job.claim();
        List<JsonNode> own = job.allocations().items.stream().filter(job::isOwn).collect(Collectors.toList());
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
        evacuator.start();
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
        String diagnostics = job.describeEnd(allocationId);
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
        job.endCluster(status.name(), reporter.finish().orElse(diagnostics));
    }

    /** Ends this leadership's work. The TaskManagers keep running for the next leader. */
    @Override
    public void terminate() {
        closed = true;
        watcher.interrupt();
        reports.interrupt();
        heartbeats.interrupt();
        evacuator.interrupt();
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
