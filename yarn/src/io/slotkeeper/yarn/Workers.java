package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.ContainerStatus;
import org.apache.hadoop.yarn.api.records.ResourceRequest;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** All workers, and the changes that the ResourceManager has yet to hear of. No method calls another system. */
final class Workers {
    private static final Logger LOG = LoggerFactory.getLogger(Workers.class);
    private static final int WORKERS_MAX = 2_000;
    /** A free node takes a request at its next heartbeat, so a longer wait has a cause. */
    private static final long USUAL_WAIT_MILLIS = 5_000;
    /** The servers write each new cause to their log. */
    private static final long EXPLANATION_MILLIS = 30_000;
    private static final int OUTPUT_CHARACTERS_MAX = 600;

    private final Map<String, Worker> byKey = new LinkedHashMap<>();
    private final List<ResourceRequest> cancellations = new ArrayList<>();
    private final Set<ContainerId> unsentReleases = new HashSet<>();
    /** A ResourceManager may fail before it has acted on a release. */
    private final Set<ContainerId> unconfirmedReleases = new HashSet<>();

    synchronized void recover(String key, ContainerId container) {
        Worker worker = new Worker(key, null, null);
        worker.container = container;
        if (container == null) {
            worker.failure = "the ApplicationMaster restarted before YARN granted a container";
        } else {
            // The container may run: a new ResourceManager reports it only when its node has registered.
            worker.waitCause = "YARN has not reported " + container + " since the ApplicationMaster restarted";
        }
        byKey.put(key, worker);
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
        if (worker.isWaiting() && worker.isRequested) {
            cancellations.add(worker.cancellation());
        }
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
        Predicate<Worker> isNew = worker -> worker.isWaiting() && !worker.isRequested;
        if (!find(isNew).isPresent()) {
            long recently = Worker.nowMillis() - USUAL_WAIT_MILLIS;
            wait(find(worker -> worker.isWaiting() && worker.orderedAtMillis > recently).isPresent() ? 50 : 1_000);
        }

        Optional<Worker> next = find(isNew);
        next.ifPresent(worker -> worker.isRequested = true);
        return next.orElse(null);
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
            owner.get().waitCause = null;
        } else {
            release(container.getId());
        }
    }

    /** Returns the worker to launch. After a failover YARN may repeat a container, or grant one too many. */
    synchronized Optional<Worker> assign(Container container) {
        if (ownerOf(container.getId()).isPresent()) {
            return Optional.empty();
        }

        Optional<Worker> waiting =
                find(worker -> worker.isWaiting() && worker.requestId == container.getAllocationRequestId());
        if (waiting.isPresent()) {
            waiting.get().container = container.getId();
            waiting.get().waitCause = null;
        } else {
            release(container.getId());
        }
        return waiting;
    }

    synchronized void complete(ContainerStatus status) {
        ownerOf(status.getContainerId()).ifPresent(worker -> fail(worker, describe(status)));
        unsentReleases.remove(status.getContainerId());
        unconfirmedReleases.remove(status.getContainerId());
    }

    /** YARN's own exit statuses are negative, and their reason comes first. Other diagnostics end with stderr. */
    private static String describe(ContainerStatus status) {
        String text = String.valueOf(status.getDiagnostics()).trim();
        int kept = Math.min(text.length(), OUTPUT_CHARACTERS_MAX);
        if (status.getExitStatus() < 0) {
            return "YARN ended " + status.getContainerId() + ": " + text.substring(0, kept);
        }
        String output = text.substring(text.length() - kept).replaceFirst("(?s).*bytes of stderr :", "");
        return status.getContainerId() + " ended with exit code " + status.getExitStatus() + ": " + output;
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
        Worker worker = ownerOf(container).orElse(null);
        if (worker != null && worker.preemptedAtMillis == null) {
            LOG.info("YARN will preempt {}", worker.key);
            worker.preemptedAtMillis = Worker.nowMillis() + waitMillis;
        }
    }

    synchronized void explainWaits(String reason) {
        long now = Worker.nowMillis();
        for (Worker worker : byKey.values()) {
            long due = worker.waitCause == null
                    ? worker.orderedAtMillis + USUAL_WAIT_MILLIS
                    : worker.explainedAtMillis + EXPLANATION_MILLIS;
            if (worker.isWaiting() && now >= due) {
                worker.waitCause = "YARN has granted no container of " + worker.size + ": " + reason;
                worker.explainedAtMillis = now;
            }
        }
    }

    private void release(ContainerId container) {
        unsentReleases.add(container);
        unconfirmedReleases.add(container);
    }

    private Optional<Worker> ownerOf(ContainerId container) {
        return find(worker -> container.equals(worker.container));
    }

    private Optional<Worker> find(Predicate<Worker> condition) {
        return byKey.values().stream().filter(condition).findFirst();
    }
}
