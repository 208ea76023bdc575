package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.client.Stopwatch;
import java.io.IOException;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;

/**
 * Deletes the folders of ended runs and the surplus savepoints.
 *
 * <p>A folder goes only if two rounds in a row have found no restore point that is in it or refers to it.
 */
final class Cleanup {
    private static final Duration INTERVAL_MAX = Duration.ofMinutes(1);

    private final Deployment deployment;
    private final ApplicationState state;
    private final Storage storage;
    private final Stopwatch sinceRound = new Stopwatch();
    private Set<String> unusedBefore = Set.of();

    Cleanup(Deployment deployment, Storage storage) {
        this.deployment = deployment;
        this.storage = storage;
        state = deployment.state;
    }

    /** {@code requested} is the path that a waiting request names, or null. */
    void step(RunView run, String requested) throws IOException {
        Duration grace = Duration.ofMillis(run.specification.keepStateForMs);
        if (!sinceRound.exceeds(grace.compareTo(INTERVAL_MAX) < 0 ? grace : INTERVAL_MAX)) {
            return;
        }
        Optional<RestorePoint.Value> newest = RestorePoint.read(deployment.cluster);
        if (newest.filter(point -> point.isOf(state.run)).isEmpty()) {
            return;
        }
        if (state.forgetKeptBefore(System.currentTimeMillis() - grace.toMillis())) {
            deployment.save();
        }
        List<Savepoints.Entry> surplus = deployment.savepoints.surplus(run.specification.savepointsKept);
        Set<String> unused = new HashSet<>(state.oldFolders);
        surplus.forEach(entry -> unused.add(entry.folder));
        storage.as(run.configuration);
        // Flink replaces the newest checkpoint at any time, and a missing one proves nothing.
        if (!storage.removeNeeded(unused, newest.get().path)) {
            return;
        }
        for (String point : otherPoints(run, requested)) {
            storage.removeNeeded(unused, point);
        }
        Set<String> due = new HashSet<>(unused);
        due.retainAll(unusedBefore);
        unusedBefore = unused;
        sinceRound.reset();
        delete(due, surplus);
    }

    private Set<String> otherPoints(RunView run, String requested) {
        Set<String> points = new HashSet<>(state.kept.keySet());
        points.add(state.run.from);
        points.add(state.entry(state.version).from);
        points.add(state.stablePath);
        points.add(run.specification.fromSavepoint);
        points.add(requested);
        points.remove(null);
        return points;
    }

    private void delete(Set<String> due, List<Savepoints.Entry> surplus) throws IOException {
        for (Savepoints.Entry entry : surplus) {
            if (due.remove(entry.folder) && delete(entry.folder)) {
                deployment.savepoints.forget(entry);
            }
        }
        for (String folder : due) {
            if (delete(folder)) {
                state.oldFolders.remove(folder);
                deployment.save();
            }
        }
    }

    private boolean delete(String folder) throws IOException {
        deployment.checkLease();
        return storage.delete(folder);
    }
}
