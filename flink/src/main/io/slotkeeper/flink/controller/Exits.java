package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.launch.Tls;
import io.slotkeeper.flink.resourcemanager.WorkerJob;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * Tells a version whose processes cannot start from a machine on which none can.
 *
 * <p>After an exit, the run avoids that machine while there is room elsewhere. The version has failed when a process
 * exits on a second machine, or when one exits that had nowhere else to go.
 */
final class Exits {
    private final RunView run;
    private final WorkerJob workers;
    private final DeclaredJob managers;
    private final Set<String> counted = new HashSet<>();
    private final Queue<String> granted = new ConcurrentLinkedQueue<>();
    private Set<String> seen = new HashSet<>();
    private String firstCause;
    private String firstAgent;
    /** For each job with an exit, the processes that were placed before it. */
    private final Map<String, Set<String>> placedBefore = new HashMap<>();
    private boolean hasFailed;

    Exits(RunView run, WorkerJob workers, DeclaredJob managers) {
        this.run = run;
        this.workers = workers;
        this.managers = managers;
    }

    /** Any thread can call this. A JVM with a wrong option starts and exits between two calls of {@link #verdict}. */
    void noteGranted(JsonNode allocation) {
        granted.add(WorkerJob.idOf(allocation));
    }

    /** Says why the version has failed, if it has. It counts the exits between its calls. */
    Optional<String> verdict(Deployment deployment) throws ApiException {
        while (!granted.isEmpty()) {
            seen.add(granted.remove());
        }

        Set<String> alive = run.jobManagers();
        Set<String> ended = new HashSet<>(seen);
        if (counted.isEmpty()) {
            // This one belongs to an earlier run.
            counted.add(WorkerJob.idOf(managers.lastEnded()));
        } else if (alive.isEmpty()) {
            // A start can fail between two calls, as with an unusable image.
            JsonNode last = managers.lastEnded();
            if (last.isObject() && !last.hasNonNull("exit")) {
                ended.add(WorkerJob.idOf(last));
            }
        }

        String avoided = run.stored.avoidedAgent;
        boolean hasNoOtherRoom = avoided != null && alive.isEmpty()
                && !run.shortage().path("cause").asText("ready").matches(RunView.ROOM_IS_COMING);
        alive.addAll(run.taskManagers());
        ended.removeAll(alive);
        for (String id : ended) {
            if (counted.add(id)) {
                count(workers.allocation(id, Api.TIME_LIMIT));
            }
        }
        seen = alive;

        if (hasNoOtherRoom) {
            run.stored.avoidedAgent = null;
        }
        if (!Objects.equals(avoided, run.stored.avoidedAgent)) {
            deployment.save();
        }
        return Optional.ofNullable(hasFailed ? firstCause : null);
    }

    private void count(JsonNode ended) {
        Optional<String> cause = WorkerJob.failureOf(ended);
        if (cause.isEmpty()) {
            return;
        }

        String agent = WorkerJob.agentOf(ended);
        workers.placement.suspect(agent);
        if (ended.path("reason_detail").asText().contains(Tls.VARIABLE)) {
            // An agent of 0.7.0 has refused the process. The version is not at fault, and the leader tries other agents.
            return;
        }

        firstCause = Objects.requireNonNullElse(firstCause, cause.get());
        firstAgent = Objects.requireNonNullElse(firstAgent, agent);
        hasFailed |= !agent.equals(firstAgent);

        String job = ended.path("job_id").asText();
        Set<String> earlier = placedBefore.putIfAbsent(job, Set.copyOf(seen));
        if (!job.endsWith(DeclaredJob.JOBMANAGERS)) {
            hasFailed |= earlier != null && !earlier.contains(WorkerJob.idOf(ended));
        } else if (earlier == null) {
            run.stored.avoidedAgent = agent;
        } else {
            hasFailed |= run.stored.avoidedAgent == null;
        }
    }
}
