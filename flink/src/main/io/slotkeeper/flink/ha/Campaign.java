package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Threads;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.function.Consumer;
import org.apache.flink.runtime.leaderelection.LeaderElectionDriver;
import org.apache.flink.runtime.leaderelection.LeaderInformation;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * One JobManager's candidacy: wins the lease, renews it, and tells Flink when leadership starts and ends.
 *
 * <ul>
 *   <li>The lease is counted from before the request was sent, so it ends here no later than on the server.
 *   <li>Each leadership has its own candidate name and therefore its own term. The components of an earlier leadership
 *       of this process are fenced like those of another process.
 *   <li>{@link Leadership} says what a leader may do while no server answers.
 *   <li>An early leader has Flink's leadership before it campaigns. It publishes nothing until it wins, and exits if
 *       it loses.
 * </ul>
 */
public final class Campaign implements LeaderElectionDriver {
    private static final Logger LOG = LoggerFactory.getLogger(Campaign.class);
    private static final int RENEWALS_PER_LEASE = 6;
    /** Short, because a standby notices a silent server only when the wait is over. */
    private static final Duration WAIT_MAX = Duration.ofSeconds(2);

    /** Can keep a candidate from leading. */
    public interface Gate {
        /** Waits a while for a change before it returns false. */
        default boolean mayCampaign() throws ApiException {
            return true;
        }

        /** Whether this process is to prepare its job although it may not campaign yet. */
        default boolean leadsEarly() throws ApiException {
            return false;
        }

        /** Called after a win. With false the candidate resigns. */
        default boolean enter() throws ApiException {
            return true;
        }

        /** Called after a loss. */
        default void standBy() {}
    }

    private final Election election;
    private final Gate gate;
    private final Duration lease;
    private final Duration keepFor;
    private final Listener listener;
    private final Consumer<Leadership> onWon;
    private final Thread thread = Threads.create("campaign", this::run);

    /** The term that the servers have granted to this process, or 0. */
    private volatile long term;
    /** The latest leadership, or null before the first. */
    private volatile Leadership leadership;
    private volatile LeaderSession session;
    private volatile boolean closed;
    /** Until then a refused token is a fault of the set-up. Later it may be a token that is about to be replaced. */
    private boolean wasAccepted;

    private Campaign(
            Election election, Duration lease, Duration keepFor, Listener listener, Gate gate, Consumer<Leadership> onWon) {
        this.gate = gate;
        this.election = election;
        this.lease = lease;
        this.keepFor = keepFor;
        this.listener = listener;
        this.onWon = onWon;
    }

    public static Campaign start(
            Election election, Duration lease, Duration keepFor, Listener listener, Gate gate, Consumer<Leadership> onWon) {
        Campaign campaign = new Campaign(election, lease, keepFor, listener, gate, onWon);
        campaign.thread.start();
        return campaign;
    }

    private void run() {
        while (!closed) {
            String candidate = candidateName(UUID.randomUUID());
            if (!acquire(candidate)) {
                return;
            }
            if (!closed) {
                LOG.info("Won the election with term {}.", term);
                if (session != null && session.leadership == leadership) {
                    session.addresses.keySet().forEach(component -> publish(session, component));
                } else {
                    grant();
                }
                renewWhilePossible(candidate);
            }
            leadership.end();
            long lost = term;
            term = 0;
            if (!closed) {
                LOG.warn("Lost the lease of term {}.", lost);
                listener.onRevokeLeadership();
            }
            // Servers that return give the lease its full length again, which the next leader would wait for.
            while (!resign(lost) && !closed) {
                LOG.info("Still resigning term {}.", lost);
            }
        }
    }

    private void grant() {
        session = LeaderSession.begin(leadership);
        onWon.accept(leadership);
        listener.onGrantLeadership(session.id);
    }

    private boolean isEarly() {
        return leadership != null && leadership.isEarly();
    }

    private static String candidateName(UUID random) {
        String host = System.getenv().getOrDefault("SLOTKEEPER_TASK_MANAGER_ID", "jobmanager");
        String suffix = "-" + ProcessHandle.current().pid() + "-" + Long.toHexString(random.getMostSignificantBits());
        return host.substring(0, Math.min(host.length(), 64)) + suffix;
    }

    /** Campaigns until the candidate wins. Returns false if the campaign is over. */
    private boolean acquire(String candidate) {
        Duration third = lease.dividedBy(3);
        Duration wait = third.compareTo(WAIT_MAX) < 0 ? third : WAIT_MAX;
        while (!closed) {
            long sent = System.nanoTime();
            try {
                if (!gate.mayCampaign()) {
                    if (leadership == null && gate.leadsEarly()) {
                        LOG.info("Preparing the job beside the running version.");
                        leadership = new Leadership(Leadership.EARLY, 0, keepFor);
                        grant();
                    }
                    continue;
                }
                JsonNode answer = election.campaign(candidate, lease, wait, third);
                wasAccepted = true;
                if (!candidate.equals(answer.path("leader").textValue())) {
                    if (isEarly()) {
                        Main.stepDown("another JobManager starts the job");
                    }
                    gate.standBy();
                } else if (!gate.enter()) {
                    resign(answer.path("term").asLong());
                } else {
                    term = answer.path("term").asLong();
                    if (isEarly()) {
                        leadership.elect(term, sent + lease.toNanos());
                    } else {
                        leadership = new Leadership(term, sent + lease.toNanos(), keepFor);
                    }
                    return true;
                }
            } catch (ApiException error) {
                boolean isDenied = !wasAccepted && error.is("unauthenticated", "forbidden");
                if (isDenied || error.is("invalid_request")) {
                    // Flink only logs the error. The agent reports standard error, which `flink up` shows.
                    System.err.println(error.getMessage());
                    listener.onError(error);
                    return false;
                }
                LOG.warn("Could not campaign: {}", error.getMessage());
                Threads.pause(Threads.RETRY_DELAY);
            }
        }
        return false;
    }

    private void renewWhilePossible(String candidate) {
        while (!closed && leadership.lasts()) {
            long sent = System.nanoTime();
            try {
                Duration left = Collections.min(List.of(leadership.timeLeft(), lease));
                JsonNode answer = election.campaign(candidate, lease, Duration.ZERO, left);
                if (!candidate.equals(answer.path("leader").textValue())) {
                    return;
                }
                if (answer.path("term").asLong() != term) {
                    // The lease had ended and this request won it again. The caller resigns the new term.
                    term = answer.path("term").asLong();
                    return;
                }
                leadership.renewUntil(sent + lease.toNanos());
            } catch (ApiException error) {
                LOG.warn("Could not renew the lease: {}", error.getMessage());
                if (!error.is(ApiException.UNAVAILABLE)) {
                    return;
                }
            }
            // A late answer has used up most of its lease, so the next renewal follows at once.
            Duration pause = lease.dividedBy(RENEWALS_PER_LEASE).minusNanos(System.nanoTime() - sent);
            Threads.pause(pause.isNegative() ? Duration.ZERO : pause);
        }
    }

    /** Returns whether a server has answered. */
    private boolean resign(long resigned) {
        try {
            election.resign(resigned, WAIT_MAX);
            return true;
        } catch (ApiException error) {
            LOG.debug("Could not resign term {}.", resigned, error);
            return !error.is(ApiException.UNAVAILABLE);
        }
    }

    /** Flink asks only before a step that needs the leadership, such as recording a job's end. */
    @Override
    public boolean hasLeadership() {
        return leadership != null && leadership.mayAct();
    }

    @Override
    public void publishLeaderInformation(String component, LeaderInformation information) {
        if (information.isEmpty()) {
            deleteLeaderInformation(component);
            return;
        }

        LeaderSession owner = LeaderSession.of(information.getLeaderSessionID());
        owner.addresses.put(component, information.getLeaderAddress());
        if (!owner.leadership.isEarly()) {
            publish(owner, component);
        }
    }

    private void publish(LeaderSession owner, String component) {
        String address = owner.addresses.get(component);
        if (address == null) {
            return;
        }

        try {
            String value = LeaderWatch.encode(LeaderInformation.known(owner.publishedId(component), address));
            election.put(owner.leadership.term, LeaderWatch.PREFIX + component, value, lease);
        } catch (ApiException error) {
            LOG.warn("Could not publish the address of {}: {}", component, error.getMessage());
            // A leader that cannot be found is useless.
            owner.leadership.end();
        }
    }

    @Override
    public void deleteLeaderInformation(String component) {
        Optional.ofNullable(session).ifPresent(own -> own.addresses.remove(component));
        try {
            election.delete(term, LeaderWatch.PREFIX + component, WAIT_MAX);
        } catch (ApiException error) {
            LOG.debug("Could not delete the address of {}; the next leader replaces it.", component, error);
        }
    }

    @Override
    public void close() {
        closed = true;
        long held = term;
        thread.interrupt();
        // The process may exit before the campaign's thread runs again.
        if (held != 0) {
            resign(held);
        }
    }

    @Override
    public String toString() {
        return "Slotkeeper election";
    }
}
