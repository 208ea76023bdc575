package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Launch;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.RestartStrategyOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Moves a cluster off the machines that are drained or have notice, with one restart. The leader runs it.
 *
 * <p>The replacements start first. Once all are ready, the jobs take a checkpoint, and all leaving processes end
 * together. Without room the jobs stay until the deadline, and take a checkpoint shortly before it.
 */
final class Evacuation {
    private static final Logger LOG = LoggerFactory.getLogger(Evacuation.class);
    private static final int STEPS_PER_CLEAN_UP = 300;
    private static final Duration CHECKPOINT_POLL = Duration.ofMillis(50);
    private static final Duration CHECKPOINT_WAIT = Duration.ofMinutes(5);
    private static final Duration BEFORE_DEADLINE = Duration.ofSeconds(10);

    private final Configuration configuration;
    private final String restAddress;
    private final WorkerJob workers;
    private final DeclaredJob jobManagers;
    private final Inbox inbox;
    private final SparePool spares;
    private final Set<String> known;
    private long steps;
    private Instant handledDeadline;
    private String reportedJob;

    /** {@code known} is a live view of the TaskManagers that Flink knows. */
    Evacuation(Configuration configuration, String restAddress, WorkerJob workers, SparePool spares, Set<String> known) {
        this.spares = spares;
        this.configuration = configuration;
        this.restAddress = restAddress;
        this.workers = workers;
        this.known = known;
        jobManagers = new DeclaredJob(configuration, DeclaredJob.JOBMANAGERS);
        inbox = new Inbox(configuration);
    }

    /** Returns how many spares the move needs. */
    int step() throws IOException {
        if (steps++ % STEPS_PER_CLEAN_UP == 0) {
            removeMarksOfEnded();
        }

        Set<String> unusable = new HashSet<>(spares.ids());
        List<JsonNode> taskManagers = workers.allocations().items;
        List<JsonNode> managers = jobManagers.allocations();
        unusable.removeAll(ids(taskManagers, held -> !isLeaving(held)));
        spares.release(unusable);

        // Slotkeeper starts a JobManager's replacement by itself, also for `defrag`.
        Set<String> moving = managers.size() > 1 ? jobManagers.moving() : new HashSet<>();
        moving.addAll(ids(managers, Evacuation::isLeaving));
        boolean isLeaderLeaving = moving.remove(Launch.allocationId());
        jobManagers.release(moving);
        Set<String> leaving = ids(taskManagers, held -> isLeaving(held) && known.contains(WorkerJob.idOf(held)));
        Optional<List<String>> jobs = leaving.isEmpty() && !isLeaderLeaving ? Optional.empty() : jobsIfAllResume();
        if (jobs.isEmpty()) {
            return 0;
        }

        int wanted = jobs.get().isEmpty() ? 0 : leaving.size();
        spares.growTo(wanted);

        Set<String> ready = inbox.ready();
        Set<String> standbys = ids(managers, held -> workers.isOwn(held) && ready.contains(WorkerJob.idOf(held)));
        standbys.removeAll(moving);
        standbys.remove(Launch.allocationId());
        boolean hasSpares = spares.ids().stream().filter(ready::contains).count() >= wanted;
        if (hasSpares && !(isLeaderLeaving && standbys.isEmpty())) {
            checkpoint(jobs.get());
            move(leaving, isLeaderLeaving);
        } else if (isDeadlineNear(taskManagers, managers)) {
            checkpoint(jobs.get());
        }
        return wanted;
    }

    private void move(Set<String> taskManagers, boolean isLeaderLeaving) throws ApiException {
        LOG.info("Moving the TaskManagers {}{}.", taskManagers, isLeaderLeaving ? " and the leader" : "");
        workers.release(taskManagers);
        if (isLeaderLeaving) {
            Main.stepDown("this JobManager has a replacement");
        }
    }

    /** The running jobs. Empty if a restart would fail one or lose its progress, so that it may still finish. */
    private Optional<List<String>> jobsIfAllResume() throws IOException {
        FlinkRest rest = new FlinkRest(configuration, restAddress);
        List<String> jobs = new ArrayList<>();
        for (JsonNode job : rest.get("/jobs").path("jobs")) {
            if (JobStatus.valueOf(job.path("status").asText()).isGloballyTerminalState()) {
                continue;
            }
            String id = job.path("id").asText();
            try {
                if (rest.get("/jobs/" + id + "/checkpoints/config").path("interval").asLong() == Long.MAX_VALUE) {
                    return stayFor(id, "takes no periodic checkpoints");
                }
            } catch (FileNotFoundException isBatch) {
                return stayFor(id, "takes no checkpoints");
            }
            if (!restarts(rest.get("/jobs/" + id + "/config"))) {
                return stayFor(id, "would not restart");
            }
            jobs.add(id);
        }
        return Optional.of(jobs);
    }

    private Optional<List<String>> stayFor(String job, String reason) {
        if (!job.equals(reportedJob)) {
            reportedJob = job;
            LOG.info("Nothing moves before the deadline, because job {} {}.", job, reason);
        }
        return Optional.empty();
    }

    /** A job's own restart strategy goes before the cluster's. Flink gives it only as a description. */
    private boolean restarts(JsonNode job) {
        String own = job.path("execution-config").path("restart-strategy").asText();
        if (!own.isEmpty() && !own.startsWith("Cluster level default")) {
            return !own.startsWith("Restart deactivated");
        }
        String strategy = configuration.getOptional(RestartStrategyOptions.RESTART_STRATEGY).orElse("");
        return !strategy.matches("(?i)none|off|disable");
    }

    /** A job whose checkpoint fails moves all the same, and resumes from its last one. */
    private void checkpoint(List<String> jobs) throws IOException {
        FlinkRest rest = new FlinkRest(configuration, restAddress);
        String trigger = FlinkRest.newTriggerId();
        List<String> pending = new ArrayList<>(jobs);
        Stopwatch waited = new Stopwatch();
        while (!pending.isEmpty() && !waited.exceeds(CHECKPOINT_WAIT)) {
            if (!Threads.pause(CHECKPOINT_POLL)) {
                throw new IOException("The leadership has ended.");
            }
            pending.removeIf(job -> {
                try {
                    return rest.pollCheckpoint(job, trigger);
                } catch (IOException error) {
                    LOG.warn("Job {} took no checkpoint before its move: {}", job, error.getMessage());
                    return true;
                }
            });
        }
    }

    /** True once for each deadline. */
    private boolean isDeadlineNear(List<JsonNode> taskManagers, List<JsonNode> managers) {
        Optional<Instant> next = Stream.concat(taskManagers.stream(), managers.stream())
                .flatMap(held -> Stream.of(held.path("revoke_at"), held.path("drain_deadline")))
                .filter(JsonNode::isTextual)
                .map(time -> Instant.parse(time.asText()))
                .min(Comparator.naturalOrder())
                .filter(time -> !time.equals(handledDeadline) && time.minus(BEFORE_DEADLINE).isBefore(Instant.now()));
        next.ifPresent(time -> handledDeadline = time);
        return next.isPresent();
    }

    private void removeMarksOfEnded() throws ApiException {
        Set<String> ended = inbox.ready();
        ended.removeAll(ids(workers.allocations().items, held -> true));
        ended.removeAll(ids(jobManagers.allocations(), held -> true));
        for (String id : ended) {
            inbox.unmark(id);
        }
    }

    private static boolean isLeaving(JsonNode allocation) {
        return allocation.path("draining").asBoolean() || allocation.hasNonNull("revoke_at");
    }

    private static Set<String> ids(List<JsonNode> allocations, Predicate<JsonNode> filter) {
        return allocations.stream().filter(filter).map(WorkerJob::idOf).collect(Collectors.toSet());
    }
}
