package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Stopwatch;
import java.time.Duration;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * The leader's {@link Spares} that Flink has not asked for yet.
 *
 * <p>Flink gets the oldest one, and the pool grows only while Flink waits for none. So the spares are the job's newest
 * allocations, which preemption takes first.
 */
final class SparePool {
    /** Flink asks for a replacement well within this time, if it wants one. */
    private static final Duration SURPLUS_KEPT = Duration.ofSeconds(15);
    /** A JVM that starts would take the processor from a job that is recovering. */
    private static final Duration REFILL_DELAY = Duration.ofSeconds(5);

    private final WorkerJob workers;
    private final Spares requests;
    private final Map<String, JsonNode> spares = new LinkedHashMap<>();
    private final Stopwatch sinceUse = new Stopwatch();
    private final Stopwatch sinceNeeded = new Stopwatch();

    SparePool(WorkerJob workers, Runnable onGranted) {
        this.workers = workers;
        requests = new Spares(workers, spare -> {
            add(spare);
            onGranted.run();
        });
    }

    synchronized void add(JsonNode allocation) {
        spares.put(WorkerJob.idOf(allocation), allocation);
    }

    synchronized Optional<JsonNode> take() {
        sinceUse.reset();
        return ids().stream().findFirst().map(spares::remove);
    }

    /** Returns null if the allocation is not in the pool. */
    synchronized JsonNode remove(String id) {
        sinceUse.reset();
        return spares.remove(id);
    }

    /** The oldest first. */
    synchronized List<String> ids() {
        return List.copyOf(spares.keySet());
    }

    synchronized boolean isCalm() {
        return sinceUse.exceeds(REFILL_DELAY);
    }

    void growTo(int count) {
        requests.request(count - requests.waiting() - ids().size());
    }

    void shrinkTo(int count) throws ApiException {
        List<String> ids = ids();
        if (ids.size() <= count) {
            sinceNeeded.reset();
        } else if (sinceNeeded.exceeds(SURPLUS_KEPT)) {
            release(ids.subList(count, ids.size()));
        }
    }

    void release(Collection<String> ids) throws ApiException {
        for (String id : ids) {
            JsonNode spare = remove(id);
            try {
                workers.release(spare == null ? Set.of() : Set.of(id));
            } catch (ApiException error) {
                add(spare);
                throw error;
            }
        }
    }
}
