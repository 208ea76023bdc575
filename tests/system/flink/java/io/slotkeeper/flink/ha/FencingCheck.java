package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.controller.StartGate;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.persistence.PossibleInconsistentStateException;
import org.apache.flink.runtime.persistence.StateHandleStore;
import org.apache.flink.runtime.persistence.filesystem.FileSystemStateStorageHelper;
import org.apache.flink.util.function.RunnableWithException;

/** Tries every write of a deposed leader against real servers. Arguments: the servers, and an empty folder. */
public final class FencingCheck {
    private static final Duration LEASE = Duration.ofMinutes(10);

    private FencingCheck() {}

    /** Exits with a failure if a check does not hold. */
    public static void main(String[] arguments) throws Exception {
        Configuration configuration = Configuration.fromMap(Map.of("slotkeeper.servers", arguments[0]));
        Election election = new Election(configuration);
        Path folder = Path.of(arguments[1], "handles");
        FileSystemStateStorageHelper<String> files =
                new FileSystemStateStorageHelper<>(new org.apache.flink.core.fs.Path(folder.toUri()), "handle");

        long oldTerm = win(election, "old");
        HandleStore<String> old = new HandleStore<>(election, () -> oldTerm, "plan.", files);
        StartGate gate = new StartGate(configuration);
        CheckpointCounter oldCounter = new CheckpointCounter(election, oldTerm, "counter", gate);
        old.addAndLock("a", "first");
        old.replace("a", old.exists("a"), "second");
        refused(() -> old.addAndLock("a", "third"), StateHandleStore.AlreadyExistException.class);
        check(oldCounter.getAndIncrement() == 1, "the counter starts at 1");
        election.put(oldTerm, "leader.job", new UUID(oldTerm, -1) + " old", LEASE);

        election.resign(oldTerm, LEASE);
        long term = win(election, "new");
        Object records = election.list("");
        Set<Path> filesBefore = filesIn(folder);
        for (RunnableWithException write : List.<RunnableWithException>of(
                () -> old.addAndLock("b", "late"),
                () -> old.replace("a", old.exists("a"), "late"),
                () -> old.releaseAndTryRemove("a"),
                () -> old.releaseAndTryRemove("absent"),
                old::clearEntries,
                oldCounter::getAndIncrement,
                () -> oldCounter.setCount(1))) {
            refused(write, ApiException.class);
        }
        HandleStore<String> early = new HandleStore<>(election, () -> Leadership.EARLY, "plan.", files);
        check(early.getAllHandles().isEmpty() && !early.exists("a").isExisting(), "an early leader recovers nothing");
        refused(() -> early.addAndLock("b", "early"), ApiException.class);
        check(election.list("").equals(records), "the records are unchanged");
        check(filesIn(folder).containsAll(filesBefore), "no file was deleted");

        HandleStore<String> store = new HandleStore<>(election, () -> term, "plan.", files);
        check(store.getAndLock("a").retrieveState().equals("second"), "the new leader reads the old leader's state");
        check(new CheckpointCounter(election, term, "counter", gate).getAndIncrement() == 2, "the counter goes on");
        check(store.releaseAndTryRemove("a") && store.getAllHandles().isEmpty(), "the new leader can delete");
        check(!filesIn(folder).containsAll(filesBefore), "the file goes with its record");

        election.put(term, "leader.resourcemanager", new UUID(Leadership.EARLY, 1) + " old and early", LEASE);
        election.put(term, "leader.rest", new UUID(term, -1) + " new", LEASE);
        Set<String> published = LeaderWatch.ofNewestTerm(election.list(LeaderWatch.PREFIX)).keySet();
        check(published.equals(Set.of("leader.rest")), "the old leader's addresses are ignored");
    }

    private static long win(Election election, String candidate) throws ApiException {
        return election.campaign(candidate, LEASE, Duration.ZERO, Api.TIME_LIMIT).path("term").asLong();
    }

    /** On a busy machine a write may be retried, and is then reported as having an unknown outcome. */
    private static void refused(RunnableWithException write, Class<? extends Exception> expected) throws Exception {
        try {
            write.run();
        } catch (Exception error) {
            if (expected.isInstance(error) || error instanceof PossibleInconsistentStateException) {
                return;
            }
            throw error;
        }
        throw new AssertionError("A write succeeded that must be refused.");
    }

    private static Set<Path> filesIn(Path folder) throws Exception {
        try (Stream<Path> files = Files.list(folder)) {
            return files.collect(Collectors.toSet());
        }
    }

    private static void check(boolean holds, String claim) {
        if (!holds) {
            throw new AssertionError("Not true: " + claim);
        }
    }
}
