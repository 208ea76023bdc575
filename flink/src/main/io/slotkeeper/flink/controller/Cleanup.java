package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.storage.StateFiles;
import io.slotkeeper.flink.storage.Storage;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import org.apache.flink.core.fs.Path;

/**
 * Deletes the folders of ended runs and the surplus savepoints. The controller never waits for it.
 *
 * <p>A folder goes only if two rounds in a row have found no restore point that is in it or refers to it.
 */
final class Cleanup {
    private static final Duration INTERVAL_MAX = Duration.ofMinutes(1);
    /** After a round that has found all folders in use. A round may start a JVM. */
    private static final Duration IDLE_INTERVAL_MAX = Duration.ofMinutes(10);
    /** A deletion that takes longer goes on in the next round. */
    private static final Duration TIME_LIMIT = Duration.ofMinutes(5);
    private static final String ACTIVITY = "delete old state";

    private final Deployment deployment;
    private final ApplicationState state;
    private final Stopwatch sinceRound = new Stopwatch();
    private Duration intervalMax = INTERVAL_MAX;
    private Set<String> unusedBefore = Set.of();
    private Round round;

    /** One search with its deletions, on a thread of its own. */
    private final class Round {
        private final Storage storage = new Storage(TIME_LIMIT);
        private final Set<String> deleted = ConcurrentHashMap.newKeySet();
        /** For each parent folder, what its entropy variants contain. All runs share one listing. */
        private final Map<String, List<String>> entropyFolders = new HashMap<>();
        private final Thread thread;
        private volatile boolean isCancelled;
        /** Null until a search has found the newest checkpoint. */
        private Set<String> unused;
        private IOException failure;

        private Round(RunView run, Set<String> candidates, Set<String> points) {
            Set<String> confirmed = unusedBefore;
            thread = Threads.create("cleanup", () -> {
                try {
                    unused = search(run, candidates, points);
                    if (unused != null) {
                        delete(run, unused.stream().filter(confirmed::contains).collect(Collectors.toList()));
                    }
                } catch (IOException error) {
                    failure = error;
                } finally {
                    storage.close();
                }
            });
        }

        private Set<String> search(RunView run, Set<String> candidates, Set<String> points) throws IOException {
            Set<String> locations = new HashSet<>(points);
            locations.addAll(run.folders());
            locations.addAll(candidates);
            Set<String> left = storage.call(run, locations, () -> {
                for (String point : points) {
                    StateFiles.removeNeeded(candidates, point);
                }
                return candidates;
            });

            // Flink replaces the newest checkpoint at any time, so it comes last. A missing one proves nothing.
            String newest = deployment.newestState().orElseThrow(() -> new IOException("there is no checkpoint"));
            locations.add(newest);
            return storage.call(run, locations, () -> StateFiles.removeNeeded(left, newest) ? left : null);
        }

        private void delete(RunView run, List<String> folders) throws IOException {
            // A folder that always fails must not keep the others.
            Collections.shuffle(folders);
            for (String folder : folders) {
                for (String path : pathsOf(run, folder)) {
                    deployment.checkLease();
                    if (isCancelled) {
                        return;
                    }
                    storage.call(run, List.of(path), () -> {
                        StateFiles.delete(path);
                        return null;
                    });
                }
                deleted.add(folder);
            }
        }

        /** The folder's existing entropy variants, and then the folder itself. */
        private List<String> pathsOf(RunView run, String folder) throws IOException {
            Path path = new Path(folder);
            String parent = path.getParent().toString();
            if (!entropyFolders.containsKey(parent)) {
                entropyFolders.put(parent, listEntropyFolders(run, parent));
            }

            List<String> paths = new ArrayList<>(entropyFolders.get(parent));
            paths.removeIf(other -> !other.endsWith("/" + path.getName()));
            paths.add(folder);
            return paths;
        }

        /** One call for each random name, because all of them together may exceed the time limit. */
        private List<String> listEntropyFolders(RunView run, String parent) throws IOException {
            List<String> folders = new ArrayList<>();
            for (String variant : storage.call(run, List.of(parent), () -> StateFiles.entropyVariants(parent))) {
                folders.addAll(storage.call(run, List.of(variant), () -> StateFiles.subfolders(variant)));
            }
            return folders;
        }
    }

    Cleanup(Deployment deployment) {
        this.deployment = deployment;
        state = deployment.state;
    }

    /** {@code requested} is the path that a waiting request names, or null. */
    void step(RunView run, String requested) throws ApiException {
        if (round != null && !round.thread.isAlive()) {
            finishRound(run);
        }

        Duration grace = Duration.ofMillis(run.specification.keepStateForMs);
        boolean isDue = sinceRound.exceeds(grace.compareTo(intervalMax) < 0 ? grace : intervalMax);
        if (round != null || !isDue || !deployment.hasOwnState()) {
            return;
        }
        sinceRound.reset();
        if (state.forgetKeptBefore(System.currentTimeMillis() - grace.toMillis())) {
            deployment.save();
        }

        Set<String> candidates = new HashSet<>(state.oldFolders);
        deployment.savepoints.surplus(run.specification.savepointsKept).forEach(entry -> candidates.add(entry.folder));
        Set<String> points = otherPoints(run, requested);
        points.forEach(point -> StateFiles.removeEnclosing(candidates, point));
        if (candidates.isEmpty()) {
            unusedBefore = Set.of();
            deployment.report(ACTIVITY, null);
            return;
        }

        round = new Round(run, candidates, points);
        round.thread.start();
    }

    /** Begins no further deletion, because the next run may start from any state. */
    void cancel() {
        if (round != null) {
            round.isCancelled = true;
            round.thread.interrupt();
            round.storage.close();
        }
        intervalMax = INTERVAL_MAX;
    }

    private void finishRound(RunView run) throws ApiException {
        for (Savepoints.Entry entry : deployment.savepoints.surplus(run.specification.savepointsKept)) {
            if (round.deleted.contains(entry.folder)) {
                deployment.savepoints.forget(entry);
            }
        }
        if (state.oldFolders.removeAll(round.deleted)) {
            deployment.save();
        }

        unusedBefore = Objects.requireNonNullElse(round.unused, unusedBefore);
        if (!round.isCancelled) {
            intervalMax = Set.of().equals(round.unused) ? IDLE_INTERVAL_MAX : INTERVAL_MAX;
            deployment.report(ACTIVITY, round.failure);
        }
        round = null;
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
}
