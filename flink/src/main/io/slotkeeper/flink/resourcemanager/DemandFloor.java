package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.client.Stopwatch;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpec;
import org.apache.flink.runtime.resourcemanager.slotmanager.ResourceDeclaration;

/**
 * Delays each fall in the number of TaskManagers that Flink wants, unless Flink names idle ones.
 *
 * <p>A job needs no slots for a moment in each restart. Flink would then end the replacement of a lost TaskManager,
 * if that has yet to register, and ask for a cold one right afterwards.
 */
final class DemandFloor {
    static final Duration DELAY = Duration.ofSeconds(10);

    private final Map<WorkerResourceSpec, Integer> floors = new HashMap<>();
    private final Map<WorkerResourceSpec, Stopwatch> sinceFall = new HashMap<>();

    /** Returns what to declare in place of Flink's own numbers. */
    List<ResourceDeclaration> raise(Collection<ResourceDeclaration> declarations) {
        return declarations.stream().map(this::raise).collect(Collectors.toList());
    }

    private ResourceDeclaration raise(ResourceDeclaration wanted) {
        WorkerResourceSpec spec = wanted.getSpec();
        int floor = floors.getOrDefault(spec, 0);
        boolean isFalling = wanted.getNumNeeded() < floor && wanted.getUnwantedWorkers().isEmpty();
        if (isFalling && !sinceFall.computeIfAbsent(spec, key -> new Stopwatch()).exceeds(DELAY)) {
            return new ResourceDeclaration(spec, floor, wanted.getUnwantedWorkers());
        }

        sinceFall.remove(spec);
        floors.put(spec, wanted.getNumNeeded());
        return wanted;
    }
}
