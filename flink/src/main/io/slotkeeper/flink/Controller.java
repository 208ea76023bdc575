package io.slotkeeper.flink;

import io.slotkeeper.flink.ApplicationState.Phase;
import io.slotkeeper.flink.ApplicationState.Run;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.function.ThrowingRunnable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Takes the command line's requests for one application, and looks after it while it runs.
 *
 * <p>It keeps nothing of value in memory: after any error it reads the stored state again and repeats the step.
 */
final class Controller {
    static final String STATE_LOST = "the application has state, but no checkpoint of it is known; "
            + "`flink apply --from PATH` names one, and `--fresh` starts without";

    private static final Logger LOG = LoggerFactory.getLogger(Controller.class);
    private static final Duration INTERVAL = Duration.ofSeconds(1);
    private static final Duration UPKEEP_INTERVAL = Duration.ofSeconds(5);
    private static final Duration SWITCHING_INTERVAL = Duration.ofMillis(50);

    /** The inbox's record {@code request}. Without a specification it suspends the application. */
    private static final class Request {
        long id;
        Specification specification;
        /** For the history. Null starts the current version again. */
        String change;
        String from;
        boolean fresh;
        boolean stateless;
        /** The application that {@code flink up} has started. */
        Specification adopted;
        String adoptedId;
    }

    private final Launch launch;
    private final Leadership leadership;
    private final Storage storage;
    private final Stopwatch sinceUpkeep = new Stopwatch();
    private Deployment deployment;
    private ApplicationState state;
    private Rollout rollout;
    private Autoscaler autoscaler;
    private String lastProblem;

    Controller(Launch launch, Leadership leadership, Storage storage) {
        this.launch = launch;
        this.leadership = leadership;
        this.storage = storage;
    }

    void run() {
        while (leadership.lasts()) {
            try {
                deployment = new Deployment(launch, leadership);
                state = deployment.state;
                rollout = new Rollout(deployment, storage);
                autoscaler = new Autoscaler(deployment);
                while (leadership.lasts()) {
                    Threads.pause(step());
                }
            } catch (Exception error) {
                LOG.warn("The step failed, and is repeated.", error);
                Threads.pause(INTERVAL);
            }
        }
    }

    /** Returns the pause before the next step. */
    private Duration step() throws Exception {
        Phase before = state.phase;
        if (before == Phase.SAVING || before == Phase.SWITCHING) {
            rollout.step();
            return state.phase == before ? SWITCHING_INTERVAL : Duration.ZERO;
        }
        Optional<Request> request = newRequest();
        // A savepoint that is under way finishes first.
        if (request.isPresent() && !(before == Phase.RUNNING && deployment.savepoints.isBusy())) {
            accept(request.get());
            return Duration.ZERO;
        }
        if (before == Phase.PREPARING || before == Phase.STARTING) {
            rollout.step();
            if (state.phase == Phase.STARTING) {
                attempt("restore the parallelism", () -> autoscaler.restore(deployment.view(state.run)));
            }
            return state.phase == before ? INTERVAL : Duration.ZERO;
        }
        if (before == Phase.RUNNING) {
            supervise(deployment.view(state.run));
        } else {
            retire();
        }
        return INTERVAL;
    }

    private Optional<Request> newRequest() throws ApiException {
        return deployment.inbox.election.read("request", Request.class).filter(request -> request.id > state.request);
    }

    private void accept(Request request) throws IOException {
        state.request = request.id;
        state.error = null;
        state.warning = null;
        if (state.next != null) {
            state.conclude(state.next.version, "superseded", null);
            state.next = null;
        }
        if (request.adopted != null && state.history.isEmpty()) {
            adopt(request);
        }
        if (request.specification == null) {
            state.endsAs = Phase.SUSPENDED;
            rollout.stop();
            return;
        }
        int version = request.change == null ? state.version : deployment.addVersion(request.specification, request.change);
        if (request.from == null && !request.fresh && rollout.changeInPlace(version)) {
            return;
        }
        Run next = deployment.newRun(version);
        next.from = request.from;
        next.startsEmpty = request.fresh || request.stateless;
        rollout.begin(next);
    }

    private void adopt(Request request) throws ApiException {
        state.version = deployment.addVersion(request.adopted, "started by `flink up`");
        state.stableVersion = state.version;
        state.conclude(state.version, "stable", null);
        state.run = deployment.newRun(state.version);
        state.run.id = request.adoptedId;
        state.run.isAdopted = true;
    }

    private void supervise(RunView run) throws IOException {
        if (rollout.stopIfEnded()) {
            return;
        }
        deployment.savepoints.step(run, state.entry(state.version).at);
        attempt("scale the job", () -> autoscaler.step(run));
        if (!sinceUpkeep.exceeds(UPKEEP_INTERVAL)) {
            return;
        }
        sinceUpkeep.reset();
        if (deployment.jobManagers.exists()) {
            deployment.keepOnly(state.run);
            attempt("delete old files", () -> cleanUp(run));
        } else {
            state.warning = "the job of its JobManagers was deleted";
            state.endsAs = Phase.SUSPENDED;
            deployment.enter(Phase.SWITCHING);
        }
    }

    /** For work whose failure must not hold up the rest. */
    private void attempt(String what, ThrowingRunnable<IOException> work) throws ApiException {
        try {
            work.run();
        } catch (ApiException error) {
            throw error;
        } catch (IOException error) {
            if (!error.toString().equals(lastProblem)) {
                lastProblem = error.toString();
                LOG.warn("Could not {}: {}", what, lastProblem);
            }
        }
    }

    /** A run never claims what it starts from, so its checkpoints need no file outside its own folder. */
    private void cleanUp(RunView run) throws IOException {
        Optional<RestorePoint.Value> newest = RestorePoint.read(deployment.cluster);
        if (newest.filter(point -> point.isOf(state.run)).isEmpty()) {
            return;
        }
        Set<String> kept = Stream.of(
                        newest.get().path,
                        state.run.from,
                        state.entry(state.version).from,
                        run.specification.fromSavepoint,
                        newRequest().map(request -> request.from).orElse(null))
                .filter(Objects::nonNull)
                .collect(Collectors.toSet());
        deployment.checkLease();
        deployment.savepoints.cleanUp(run.specification.savepointsKept, storage.as(run.configuration), kept);
        for (String folder : List.copyOf(state.oldFolders)) {
            if (storage.deleteUnlessKept(folder, kept)) {
                state.oldFolders.remove(folder);
                deployment.save();
            }
        }
    }

    /** Gives up this process's slot. The command line declares it after each request, so no request is missed. */
    private void retire() throws ApiException {
        DeclaredJob own = new DeclaredJob(launch.configuration, DeclaredJob.CONTROLLER);
        JsonNode read = own.declaration();
        if (newRequest().isEmpty()) {
            deployment.keepOnly();
            // The token ends with the slot, and the next controller would wait for the lease.
            deployment.election.resign(leadership.term, Api.TIME_LIMIT);
            own.declare(read, List.of());
        }
    }
}
