package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Threads;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.apache.flink.api.common.JobID;
import org.slf4j.LoggerFactory;

/**
 * What the HA services and the ResourceManager share during one leadership. Flink passes them only its id.
 *
 * <p>The upper half of the id is the term, or {@link Leadership#EARLY}. The lower half is negative unless the session
 * has begun early.
 */
public final class LeaderSession {
    private static volatile LeaderSession newest;

    public final UUID id;
    public final Leadership leadership;
    final Map<String, String> addresses = new ConcurrentHashMap<>();

    private final CompletableFuture<Consumer<JobID>> restoreListener = new CompletableFuture<>();

    private LeaderSession(UUID id, Leadership leadership) {
        this.id = id;
        this.leadership = leadership;
    }

    static LeaderSession begin(Leadership leadership) {
        long negative = UUID.randomUUID().getLeastSignificantBits();
        UUID id = new UUID(leadership.term, leadership.isEarly() ? ~negative : negative);
        LeaderSession session = new LeaderSession(id, leadership);
        newest = session;
        return session;
    }

    /** Empty until this process leads. */
    public static Optional<LeaderSession> newest() {
        return Optional.ofNullable(newest);
    }

    /** Flink may still start a component for a session that is over. */
    public static LeaderSession of(UUID id) {
        return newest().filter(session -> session.id.equals(id)).orElseGet(() ->
                new LeaderSession(id, new Leadership(id.getMostSignificantBits(), System.nanoTime(), Duration.ZERO)));
    }

    /** Released clients and servers expect the term in these two records. TaskManagers need the id in the others. */
    UUID publishedId(String component) {
        boolean namesTerm = component.equals(ClusterStore.REST) || component.equals(ClusterStore.DISPATCHER);
        return namesTerm ? new UUID(leadership.term, id.getLeastSignificantBits()) : id;
    }

    /** The reverse of {@code publishedId}. */
    static UUID idOf(UUID published) {
        long lower = published.getLeastSignificantBits();
        return lower < 0 ? published : new UUID(Leadership.EARLY, lower);
    }

    /** For a process that is about to exit, which takes a JVM 300 ms. */
    public void resign(Election election) {
        leadership.end();
        try {
            election.resign(leadership.term, Threads.RETRY_DELAY);
        } catch (ApiException error) {
            LoggerFactory.getLogger(LeaderSession.class).debug("The lease ends with the process instead.", error);
        }
    }

    public Optional<String> addressOf(String component) {
        return Optional.ofNullable(addresses.get(component));
    }

    /** The listener learns of each job whose tasks Flink is about to start. It must not block. */
    public void onRestore(Consumer<JobID> listener) {
        restoreListener.complete(listener);
    }

    void noteRestore(JobID job) {
        restoreListener.thenAccept(listener -> listener.accept(job));
    }
}
