package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Threads;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import org.apache.flink.runtime.leaderelection.LeaderInformation;
import org.apache.flink.runtime.leaderretrieval.DefaultLeaderRetrievalService;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalDriver;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalEventHandler;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Follows the addresses that the leading JobManager publishes, with one long poll for the whole process.
 *
 * <p>While Slotkeeper is unreachable the last addresses stay in force, so running tasks are not disturbed.
 */
public final class LeaderWatch implements AutoCloseable {
    public static final String PREFIX = "leader.";

    private static final Logger LOG = LoggerFactory.getLogger(LeaderWatch.class);
    /** Short, because the watch notices a silent server only when the wait is over. */
    private static final Duration WAIT = Duration.ofSeconds(3);
    /** The writes of checkpoints also end the wait. This pause bounds the requests that they cause. */
    private static final Duration POLL_DISTANCE = Duration.ofMillis(50);

    private final Election election;
    private final Runnable beforeFirstPoll;
    private final Thread poller = Threads.create("leader-watch", this::poll);
    // Flink subscribes while it holds a lock that its handlers take, so one separate thread calls the handlers.
    private final Thread notifier = Threads.create("leader-notifier", this::notifySubscribers);

    private final List<Subscription> subscriptions = new ArrayList<>();
    private Map<String, LeaderInformation> leaders = Map.of();
    private boolean started;
    private boolean changed;
    private volatile boolean closed;

    public LeaderWatch(Election election, Runnable beforeFirstPoll) {
        this.beforeFirstPoll = beforeFirstPoll;
        this.election = election;
    }

    /** The value of a record: the session id, a space, and the address. */
    static String encode(LeaderInformation information) {
        return information.getLeaderSessionID() + " " + information.getLeaderAddress();
    }

    private static LeaderInformation decode(String value) {
        String[] parts = value.split(" ", 2);
        try {
            return LeaderInformation.known(UUID.fromString(parts[0]), parts[1]);
        } catch (IllegalArgumentException | IndexOutOfBoundsException error) {
            LOG.warn("Ignoring the malformed leader record `{}`.", value);
            return LeaderInformation.empty();
        }
    }

    public LeaderRetrievalService retrievalService(String component) {
        return new DefaultLeaderRetrievalService((handler, fatalErrors) -> subscribe(PREFIX + component, handler));
    }

    private final class Subscription implements LeaderRetrievalDriver {
        private final String key;
        private final LeaderRetrievalEventHandler handler;
        private LeaderInformation delivered = LeaderInformation.empty();

        private Subscription(String key, LeaderRetrievalEventHandler handler) {
            this.key = key;
            this.handler = handler;
        }

        @Override
        public void close() {
            synchronized (LeaderWatch.this) {
                subscriptions.remove(this);
            }
        }

        @Override
        public String toString() {
            return "Slotkeeper record " + key;
        }
    }

    private synchronized Subscription subscribe(String key, LeaderRetrievalEventHandler handler) {
        if (!started) {
            started = true;
            poller.start();
            notifier.start();
        }
        Subscription subscription = new Subscription(key, handler);
        subscriptions.add(subscription);
        changed = true;
        notifyAll();
        return subscription;
    }

    private void poll() {
        beforeFirstPoll.run();
        long revision = 0;
        Duration wait = Duration.ZERO;
        while (!closed) {
            try {
                Api.Listing listing = election.listAfter(PREFIX, revision, wait);
                if (!update(ofNewestTerm(listing.items))) {
                    Threads.pause(POLL_DISTANCE);
                }
                revision = listing.revision;
                wait = WAIT;
            } catch (ApiException error) {
                if (!closed) {
                    LOG.warn("Could not read the leader's addresses: {}", error.getMessage());
                }
                wait = Duration.ZERO;
                Threads.pause(Threads.RETRY_DELAY);
            }
        }
    }

    /**
     * Leaves out the addresses that earlier leaders left behind. A new ResourceManager would take a job's old address as
     * current and refuse the job's new master, which tries again only after 30 seconds.
     */
    public static Map<String, LeaderInformation> ofNewestTerm(List<JsonNode> records) {
        Map<String, LeaderInformation> all = new HashMap<>();
        records.forEach(record -> all.put(record.path("key").asText(), decode(record.path("value").asText())));
        all.values().removeIf(LeaderInformation::isEmpty);

        Optional<UUID> newest = all.values().stream()
                .map(LeaderInformation::getLeaderSessionID)
                .filter(id -> id.getMostSignificantBits() != Leadership.EARLY)
                .max(Comparator.comparingLong(UUID::getMostSignificantBits))
                .map(LeaderSession::idOf);
        all.replaceAll((key, leader) ->
                LeaderInformation.known(LeaderSession.idOf(leader.getLeaderSessionID()), leader.getLeaderAddress()));
        all.values().removeIf(leader -> !newest.equals(Optional.of(leader.getLeaderSessionID())));
        return all;
    }

    /** Empty unless a JobManager leads. Another cluster may have the port of an earlier leader by now. */
    public static Optional<String> restAddress(Election cluster) throws ApiException {
        Optional<JsonNode> record = cluster.get(PREFIX + ClusterStore.REST);
        long term = cluster.term();
        return record.map(found -> decode(found.path("value").asText()))
                .filter(leader -> !leader.isEmpty() && leader.getLeaderSessionID().getMostSignificantBits() == term)
                .map(LeaderInformation::getLeaderAddress);
    }

    /** Returns whether an address has changed. */
    private synchronized boolean update(Map<String, LeaderInformation> latest) {
        if (latest.equals(leaders)) {
            return false;
        }
        leaders = latest;
        changed = true;
        notifyAll();
        return true;
    }

    private void notifySubscribers() {
        while (!closed) {
            List<Subscription> targets;
            Map<String, LeaderInformation> latest;
            synchronized (this) {
                try {
                    while (!changed) {
                        wait();
                    }
                } catch (InterruptedException closing) {
                    return;
                }
                changed = false;
                targets = List.copyOf(subscriptions);
                latest = leaders;
            }
            for (Subscription target : targets) {
                LeaderInformation leader = latest.getOrDefault(target.key, LeaderInformation.empty());
                if (!leader.equals(target.delivered)) {
                    target.delivered = leader;
                    target.handler.notifyLeaderAddress(leader);
                }
            }
        }
    }

    @Override
    public void close() {
        closed = true;
        poller.interrupt();
        notifier.interrupt();
    }
}
