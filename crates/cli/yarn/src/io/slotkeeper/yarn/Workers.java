package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.ContainerStatus;
import org.apache.hadoop.yarn.api.records.NodeId;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.ResourceRequest;
import org.apache.hadoop.yarn.util.resource.Resources;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** All workers, and the changes that the ResourceManager has yet to hear of. No method calls another system. */
final class Workers {
    private static final Logger LOG = LoggerFactory.getLogger(Workers.class);
    private static final int WORKERS_MAX = 2_000;
    /** A free node takes a request at its next heartbeat, so a longer wait has a cause. */
    private static final long USUAL_WAIT_MILLIS = 5_000;
    /** A request that has fitted the headroom for several heartbeats of the nodes is behind one that blocks it. */
    private static final long BLOCKED_MILLIS = 3_000;
    /** The servers write each new cause to their log. */
    private static final long EXPLANATION_MILLIS = 30_000;
    private static final int OUTPUT_CHARACTERS_MAX = 550;

    /** In the order in which the servers have started them. */
    private final Map<String, Worker> byKey = new LinkedHashMap<>();
    private final List<ResourceRequest> cancellations = new ArrayList<>();
    private final Set<ContainerId> unsentReleases = new HashSet<>();
    /** A ResourceManager may fail before it has acted on a release. */
    private final Set<ContainerId> unconfirmedReleases = new HashSet<>();
    private Set<NodeId> decommissioningNodes = Collections.emptySet();
    private Resource headroom = Resources.none();
    /** By default the Capacity Scheduler counts only memory, and the rest of its headroom means nothing. */
    private boolean countsOnlyMemory;

    synchronized void recover(Worker worker) {
        if (worker.container == null) {
            worker.failure = "the ApplicationMaster restarted before YARN granted a container";
        } else {
            // The container may run: a new ResourceManager reports it only when its node has registered.
            worker.waitCause = "YARN has not reported " + worker.container + " since the ApplicationMaster restarted";
        }
        byKey.put(worker.key, worker);
    }

    synchronized void add(Worker worker) throws Refusal {
        if (byKey.size() >= WORKERS_MAX && !byKey.containsKey(worker.key)) {
            throw new Refusal("an ApplicationMaster has at most " + WORKERS_MAX + " workers");
        }
        byKey.putIfAbsent(worker.key, worker);
        notifyAll();
    }

    synchronized void remove(String key) {
        Worker worker = byKey.remove(key);
        if (worker == null) {
            return;
        }
        withdraw(worker);
        fail(worker, "the servers have stopped it");
        notifyAll();
    }

    synchronized ObjectNode list(String keyPrefix) {
        ObjectNode listed = Settings.JSON.createObjectNode();
        for (Worker worker : byKey.values()) {
            if (worker.key.startsWith(keyPrefix)) {
                listed.set(worker.key.substring(keyPrefix.length()), worker.toListed());
            }
        }
        return listed;
    }

    /** Waits until the next heartbeat is due. Returns the worker whose request it must carry, or null. */
    synchronized Worker awaitRequest() throws InterruptedException {
        if (!nextToRequest().isPresent() && cancellations.isEmpty()) {
            long recently = Worker.nowMillis() - USUAL_WAIT_MILLIS;
            wait(find(worker -> worker.isWaiting() && worker.orderedAtMillis > recently).isPresent() ? 50 : 1_000);
        }

        Optional<Worker> next = nextToRequest();
        next.ifPresent(worker -> worker.isRequested = true);
        return next.orElse(null);
    }

    /** Sets aside the room that workers are owed. A later worker is requested only if it fits the rest. */
    private Optional<Worker> nextToRequest() {
        Resource rest = headroom;
        Worker owed = null;
        for (Worker worker : waiting()) {
            worker.yieldsTo = fits(worker.size, rest) ? null : owed;
            if (worker.yieldsTo != null) {
                withdraw(worker);
            } else if (worker.isOwedRoom) {
                owed = worker;
                rest = atLeastZero(Resources.subtract(rest, worker.size));
            }
        }
        return find(worker -> worker.isWaiting() && !worker.isRequested && worker.yieldsTo == null);
    }

    synchronized void setHeadroom(Resource reported, boolean onlyMemory) {
        headroom = atLeastZero(reported);
        countsOnlyMemory = onlyMemory;

        // A container that YARN has yet to release counts neither as a worker nor as headroom.
        if (unsentReleases.isEmpty()) {
            findStarved();
        }
        letBlockedOvertake();
    }

    /** Marks each waiting worker that lacks room only because later workers have overtaken it. */
    private void findStarved() {
        List<Worker> latestFirst = new ArrayList<>(byKey.values());
        Collections.reverse(latestFirst);

        Resource roomWithoutLater = Resources.clone(headroom);
        for (Worker worker : latestFirst) {
            if (worker.isWaiting()) {
                // The mark stays when the room is free, or a later worker could take it first.
                boolean hasLackedRoom = worker.isOwedRoom || !fits(worker.size, headroom);
                worker.isOwedRoom = hasLackedRoom && fits(worker.size, roomWithoutLater);
            } else if (worker.failure == null && worker.grantedSize != null) {
                Resources.addTo(roomWithoutLater, worker.grantedSize);
            }
        }
    }

    /**
     * The Capacity Scheduler skips an application at the first request that it cannot place, so such requests move back.
     * They stay with YARN, which preempts and reserves only for the requests that it has.
     */
    private void letBlockedOvertake() {
        long now = Worker.nowMillis();
        List<Worker> waiting = waiting();
        for (Worker worker : waiting) {
            if (!worker.isRequested || !fits(worker.size, headroom)) {
                worker.fitsSinceMillis = null;
            } else if (worker.fitsSinceMillis == null) {
                worker.fitsSinceMillis = now;
            } else if (now - worker.fitsSinceMillis >= BLOCKED_MILLIS) {
                worker.fitsSinceMillis = now;
                waiting.stream().filter(other -> mayBlock(other, worker)).forEach(other -> {
                    withdraw(other);
                    other.priority = worker.priority + 1;
                });
            }
        }
    }

    /** A larger request may fit the headroom, but no node. */
    private boolean mayBlock(Worker other, Worker blocked) {
        boolean isLarger = fits(blocked.size, other.size) && !fits(other.size, blocked.size);
        return other.priority <= blocked.priority && (isLarger || !fits(other.size, headroom));
    }

    private boolean fits(Resource size, Resource room) {
        return countsOnlyMemory ? size.getMemorySize() <= room.getMemorySize() : Resources.fitsIn(size, room);
    }

    private static Resource atLeastZero(Resource room) {
        return Resources.componentwiseMax(room, Resources.none());
    }

    private void withdraw(Worker worker) {
        if (worker.isWaiting() && worker.isRequested) {
            cancellations.add(worker.withdrawRequest());
        }
    }

    synchronized List<ResourceRequest> takeCancellations() {
        List<ResourceRequest> taken = new ArrayList<>(cancellations);
        cancellations.clear();
        return taken;
    }

    synchronized List<ContainerId> takeReleases() {
        List<ContainerId> taken = new ArrayList<>(unsentReleases);
        unsentReleases.clear();
        return taken;
    }

    /** A new ResourceManager knows only the containers that run. */
    synchronized void repeatRequests() {
        byKey.values().forEach(worker -> worker.isRequested = false);
        unsentReleases.addAll(unconfirmedReleases);
    }

    /** Takes over a running container, or releases it if its worker was stopped. */
    synchronized void adopt(Container container) {
        Optional<Worker> owner = ownerOf(container.getId());
        if (owner.isPresent()) {
            owner.get().node = container.getNodeId();
            owner.get().waitCause = null;
        } else {
            release(container.getId());
        }
    }

    /** Returns the worker to launch. After a failover YARN may repeat a container, or grant one too many. */
    synchronized Optional<Worker> assign(Container container, String logAddress) {
        if (ownerOf(container.getId()).isPresent()) {
            return Optional.empty();
        }

        Optional<Worker> waiting =
                find(worker -> worker.isWaiting() && worker.requestId == container.getAllocationRequestId());
        // The Capacity Scheduler grants the room of a container that has just ended, even on a decommissioning node.
        if (!waiting.isPresent() || decommissioningNodes.contains(container.getNodeId())) {
            waiting.ifPresent(this::withdraw);
            release(container.getId());
            return Optional.empty();
        }

        Worker worker = waiting.get();
        worker.container = container.getId();
        worker.grantedSize = container.getResource();
        worker.grantedAtMillis = Worker.nowMillis();
        worker.node = container.getNodeId();
        worker.logAddress = logAddress;
        worker.waitCause = null;
        return waiting;
    }

    synchronized void complete(ContainerStatus status) {
        ownerOf(status.getContainerId()).ifPresent(worker -> fail(worker, describe(status, worker.logAddress)));
        unsentReleases.remove(status.getContainerId());
        unconfirmedReleases.remove(status.getContainerId());
    }

    /** YARN's own exit statuses are negative, and their reason comes first. Other diagnostics end with stderr. */
    private static String describe(ContainerStatus status, String logAddress) {
        // The address comes first, because the servers keep only the start of a long cause.
        String container = "its container (log: " + logAddress + ")";
        String text = String.valueOf(status.getDiagnostics()).trim();
        int kept = Math.min(text.length(), OUTPUT_CHARACTERS_MAX);
        if (status.getExitStatus() < 0) {
            return "YARN ended " + container + ": " + text.substring(0, kept);
        }
        String output = text.substring(text.length() - kept).replaceFirst("(?s).*bytes of stderr :", "");
        return container + " ended with exit code " + status.getExitStatus() + ": " + output;
    }

    /** Keeps the first cause, and releases the container. */
    synchronized void fail(Worker worker, String cause) {
        if (worker.failure != null) {
            return;
        }
        LOG.info("{} has ended: {}", worker.key, cause);
        worker.failure = cause;
        if (worker.container != null) {
            release(worker.container);
        }
    }

    synchronized void preempt(ContainerId container, long waitMillis) {
        ownerOf(container).ifPresent(worker -> announceLoss(worker, waitMillis, "preempt its container"));
    }

    /** Takes all nodes that are decommissioning, each with the time that it has left. */
    synchronized void decommission(Map<NodeId, Long> millisLeft) {
        decommissioningNodes = millisLeft.keySet();
        for (Worker worker : byKey.values()) {
            if (millisLeft.containsKey(worker.node)) {
                announceLoss(worker, millisLeft.get(worker.node), "decommission its node");
            }
        }
    }

    /** Keeps the earliest deadline. */
    private static void announceLoss(Worker worker, long millisLeft, String action) {
        long deadline = Worker.nowMillis() + millisLeft;
        if (worker.deadlineMillis == null) {
            LOG.info("{} gets a notice: YARN will {} in {} ms", worker.key, action, millisLeft);
        }
        worker.deadlineMillis = worker.deadlineMillis == null ? deadline : Math.min(deadline, worker.deadlineMillis);
    }

    synchronized void explainWaits(String reason) {
        long now = Worker.nowMillis();
        for (Worker worker : waiting()) {
            long due = worker.waitCause == null
                    ? worker.orderedAtMillis + USUAL_WAIT_MILLIS
                    : worker.explainedAtMillis + EXPLANATION_MILLIS;
            if (now >= due) {
                worker.waitCause = worker.yieldsTo == null
                        ? "YARN has granted no container of " + worker.size + ": " + reason
                        : "it leaves the room to an earlier worker of " + worker.yieldsTo.size + ": " + reason;
                worker.explainedAtMillis = now;
            }
        }
    }

    private void release(ContainerId container) {
        unsentReleases.add(container);
        unconfirmedReleases.add(container);
    }

    private List<Worker> waiting() {
        return byKey.values().stream().filter(Worker::isWaiting).collect(Collectors.toList());
    }

    private Optional<Worker> ownerOf(ContainerId container) {
        return find(worker -> container.equals(worker.container));
    }

    private Optional<Worker> find(Predicate<Worker> condition) {
        return byKey.values().stream().filter(condition).findFirst();
    }
}
