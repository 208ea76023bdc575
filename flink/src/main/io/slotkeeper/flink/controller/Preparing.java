package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.launch.Options;
import java.time.Duration;
import java.util.Collections;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;

/** The phase {@code PREPARING}: the next run starts its JobManagers, runs its program, and warms its TaskManagers. */
final class Preparing {
    /** After this time without room for both runs, the old one stops first. */
    private static final Duration ROOM_WAIT = Duration.ofSeconds(10);

    private final Deployment deployment;
    private final Stopwatch sinceProgress = new Stopwatch();
    /** A GPU is requested as a device and as a count in turn, and one of the two forms may fit nowhere. */
    private final Stopwatch sinceCouldFit = new Stopwatch();

    Preparing(Deployment deployment) {
        this.deployment = deployment;
    }

    /** Returns whether the running job can stop, and throws if the next version has failed. */
    boolean step(RunView next) throws ApiException, Refusal {
        Optional<String> exit = next.exits.verdict(deployment);
        if (exit.isPresent()) {
            throw new Refusal(exit.get());
        }

        // A TaskManager must not take the room of its JobManager, and needs the job's jars to warm up.
        Set<String> managers = next.jobManagers();
        Set<String> ready = deployment.inbox.ready();
        boolean isProgramRunning = runProgram(next, managers);
        if (!Collections.disjoint(ready, managers) && !isProgramRunning) {
            next.requestSpares(next.stored.spareTaskManagers);
        }

        Set<String> workers = next.taskManagers();
        boolean haveStarted = !isProgramRunning && ready.containsAll(managers) && ready.containsAll(workers);
        boolean isComplete = !managers.isEmpty() && workers.size() >= next.stored.spareTaskManagers;
        JsonNode shortage = isComplete ? MissingNode.getInstance() : next.shortage();
        String cause = shortage.path("cause").asText();
        if (!haveStarted || cause.matches(RunView.ROOM_IS_COMING)) {
            sinceProgress.reset();
        } else if (!cause.isEmpty() && !cause.matches(RunView.ROOM_NEVER_COMES)) {
            sinceCouldFit.reset();
        }

        boolean neverFits = cause.matches(RunView.ROOM_NEVER_COMES) && sinceCouldFit.exceeds(ROOM_WAIT);
        if (workers.isEmpty() && neverFits && sinceProgress.exceeds(ROOM_WAIT)) {
            throw new Refusal("its processes cannot be placed: " + shortage.path("detail").asText()
                    + "; compare its sizes, `placement` and `flink_version` with the agents and the queue");
        } else if (haveStarted && isComplete || sinceProgress.exceeds(ROOM_WAIT)) {
            return true;
        } else if (next.isOverdue(deployment.inPhase, 0)) {
            throw new Refusal(isProgramRunning
                    ? "its program submitted no job within `start_timeout`; if it waits for the running version, set `"
                            + Options.HANDOVER.key() + ": false` in `config`"
                    : "its processes did not start within `start_timeout`. " + shortage.path("detail").asText(""));
        }
        return false;
    }

    /** Chooses the early leader. Returns whether its program has yet to submit the job. */
    private boolean runProgram(RunView next, Set<String> managers) throws ApiException, Refusal {
        ApplicationState.Run run = next.stored;
        Optional<Preparation> outcome = Preparation.of(deployment.inbox, run);
        if (outcome.isPresent() && outcome.get().failure != null) {
            throw new Refusal(deployment.view(deployment.state.run).withOperatorNames(outcome.get().failure));
        }
        if (managers.contains(run.earlyLeader)) {
            return outcome.isEmpty();
        }

        // Without state, a program often reads its position from the target, or clears the target.
        if (!next.configuration.get(Options.HANDOVER) || run.lacksState || deployment.view(deployment.state.run).isBatch()) {
            return false;
        }
        Optional<String> chosen = deployment.inbox.ready().stream().filter(managers::contains).findFirst();
        if (chosen.isPresent()) {
            run.earlyLeader = chosen.get();
            deployment.save();
        }
        return chosen.isPresent();
    }
}
