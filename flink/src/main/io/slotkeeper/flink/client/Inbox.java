package io.slotkeeper.flink.client;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.resourcemanager.WorkerJob;
import java.time.Duration;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The election {@code flink.NAME.inbox}, which holds the records of processes that lead nothing.
 *
 * <p>All writers campaign as the same candidate, so they share its term. The command line writes requests here,
 * and a standby JobManager or a spare TaskManager marks that its JVM has started.
 */
public final class Inbox {
    // The values of a mark: of a spare TaskManager, of a standby JobManager, and of a spare that may register.
    public static final String READY = "ready";
    public static final String CAN_LEAD_EARLY = "can_lead_early";
    private static final String ADMITTED = "admitted";

    private static final Logger LOG = LoggerFactory.getLogger(Inbox.class);
    private static final String MARK = "ready.";
    private static final Duration LEASE = Duration.ofMinutes(1);
    private static final Duration WAIT = Duration.ofSeconds(3);

    public final Election election;

    public Inbox(Configuration configuration) {
        election = new Election(configuration, ".inbox");
    }

    public void put(String key, String value) throws ApiException {
        election.put(term(), key, value, Api.TIME_LIMIT);
    }

    public void delete(String key) throws ApiException {
        election.delete(term(), key, Api.TIME_LIMIT);
    }

    /** Marks this process as ready, unless it has a mark. */
    public void mark(String value) throws ApiException {
        try {
            election.replace(term(), MARK + Launch.allocationId(), Election.ABSENT, value);
        } catch (ApiException error) {
            if (!error.is("version_mismatch")) {
                throw error;
            }
        }
    }

    /** The allocation ids of the marked processes. */
    public Set<String> ready() throws ApiException {
        return marked(value -> true);
    }

    private Set<String> marked(Predicate<String> hasValue) throws ApiException {
        return election.list(MARK).stream()
                .filter(record -> hasValue.test(record.path("value").asText()))
                .map(record -> record.path("key").asText().substring(MARK.length()))
                .collect(Collectors.toSet());
    }

    /** Tells the allocations of the spares that no leader has admitted. */
    public Predicate<JsonNode> unusedSpares() throws ApiException {
        Set<String> admitted = marked(ADMITTED::equals);
        return held -> WorkerJob.hasStartedAsSpare(held) && !admitted.contains(WorkerJob.idOf(held));
    }

    public void unmark(String allocationId) throws ApiException {
        delete(MARK + allocationId);
    }

    /** Lets a spare TaskManager register. */
    public void admit(String allocationId) throws ApiException {
        put(MARK + allocationId, ADMITTED);
    }

    /** Blocks a spare TaskManager, because Flink ends one that registers before the leader expects it. */
    public void awaitAdmission() {
        long revision = 0;
        while (!Thread.currentThread().isInterrupted()) {
            try {
                Api.Listing marks =
                        election.listAfter(MARK + Launch.allocationId(), revision, revision == 0 ? Duration.ZERO : WAIT);
                if (!marks.items.isEmpty() && marks.items.get(0).path("value").asText().equals(ADMITTED)) {
                    return;
                }
                revision = marks.revision;
            } catch (ApiException error) {
                LOG.warn("Could not ask for admission: {}", error.getMessage());
                revision = 0;
                Threads.pause(Threads.RETRY_DELAY);
            }
        }
    }

    private long term() throws ApiException {
        return election.campaignUnbound("shared", LEASE).path("term").asLong();
    }
}
