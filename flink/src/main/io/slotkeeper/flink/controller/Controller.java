package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.ApplicationState.Phase;
import io.slotkeeper.flink.controller.ApplicationState.Run;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.scaling.Autoscaler;
import io.slotkeeper.flink.storage.Storage;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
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
    private static final Duration SWITCHING_INTERVAL = Duration.ofMillis(20);
    /** It includes the start of a JVM on a busy machine. */
    private static final Duration STORAGE_TIME_LIMIT = Duration.ofSeconds(90);
    private static final String STEP = "go on";

    /** The inbox's record {@code request}. Without a specification it suspends the application. */
    private static final class Request {
        long id;
        Specification specification;
        /** For the history. Null starts the current version again. */
        String change;
        String from;
        boolean fresh;
        boolean stateless;
        /** Replaces the processes although nothing has changed. */
        boolean restart;
        /** The version only starts with a later request. */
        boolean suspended;
        /** Refuses the version if it would stop a batch job. */
        boolean sparesBatch;
        /** Whether the user has agreed in advance to what the controller would ask. */
        boolean isConfirmed;
        /** The version that a rollback returns to, or 0. */
        int returnsTo;
        /** The application that {@code flink up} has started. */
        Specification adopted;
        String adoptedId;
    }

    private final Launch launch;
    private final Leadership leadership;
    private final Storage storage = new Storage(STORAGE_TIME_LIMIT);
    private final Stopwatch sinceUpkeep = new Stopwatch();
    private Deployment deployment;
    private ApplicationState state;
    private Rollout rollout;
    private StateChoice choice;
    private Healing healing;
    private Cleanup cleanup;
    private Autoscaler autoscaler;

    Controller(Launch launch, Leadership leadership) {
        this.launch = launch;
        this.leadership = leadership;
    }

    void run() {
        Exception failure = null;
        while (leadership.lasts()) {
            try {
                deployment = new Deployment(launch, leadership);
                state = deployment.state;
                choice = new StateChoice(deployment, storage);
                healing = new Healing(deployment);
                rollout = new Rollout(deployment, storage, choice, healing);
                cleanup = new Cleanup(deployment);
                autoscaler = new Autoscaler(deployment);
                deployment.report(STEP, failure);

                while (leadership.lasts()) {
                    Duration pause = step();
                    deployment.report(STEP, null);
                    Threads.pause(pause);
                }
            } catch (Exception error) {
                LOG.warn("The step failed, and is repeated.", error);
                failure = error instanceof ApiException ? null : error;
                Threads.pause(INTERVAL);
            } finally {
                storage.close();
                Optional.ofNullable(cleanup).ifPresent(Cleanup::cancel);
            }
        }
    }

    /** Returns the pause before the next step. */
    private Duration step() throws Exception {
        Phase before = state.phase;
        if (before != Phase.RUNNING) {
            cleanup.cancel();
        }
        if (before == Phase.SAVING || before == Phase.SWITCHING) {
            rollout.step(before == Phase.SAVING
                    && newRequest().filter(later -> later.specification != null).isPresent());
            return state.phase == before ? SWITCHING_INTERVAL : Duration.ZERO;
        }

        // A child process lasts for one step, or for one switch.
        storage.close();
        deployment.commits.step();
        Optional<Request> request = newRequest();
        boolean mustWait =
                before == Phase.RUNNING && deployment.savepoints.holdsUpRequests(deployment.view(state.run));
        if (request.isPresent() && !mustWait) {
            cleanup.cancel();
            accept(request.get());
            return Duration.ZERO;
        }
        if (before == Phase.PREPARING || before == Phase.STARTING) {
            rollout.step(false);
            return state.phase == before ? INTERVAL : Duration.ZERO;
        }
        if (before == Phase.RUNNING) {
            supervise(deployment.view(state.run));
        } else if (state.restartAt == null) {
            retire();
        } else if (healing.isDue()) {
            state.restartAt = null;
            Run next = deployment.newRun(state.version);
            next.isAutomatic = true;
            rollout.begin(next);
        }
        return state.phase == before ? INTERVAL : Duration.ZERO;
    }

    private Optional<Request> newRequest() throws ApiException {
        return deployment.inbox.election.read("request", Request.class).filter(request -> request.id > state.request);
    }

    private void accept(Request request) throws IOException {
        state.request = request.id;
        state.error = null;
        state.question = null;
        state.warning = null;
        state.firstFailure = null;
        state.failures = 0;
        if (state.next != null) {
            state.conclude(state.next.version, "superseded", null);
            deployment.discardNext();
        }
        if (request.adopted != null && state.history.isEmpty()) {
            adopt(request);
        }
        if (request.specification == null) {
            rollout.suspend();
            return;
        }
        int version = request.change == null ? state.version : deployment.addVersion(request.specification, request.change);
        Run next = deployment.newRun(version);
        next.startsEmpty = request.fresh || request.stateless && !needsFirstSavepoint(request.specification);
        next.from = request.from != null || next.startsEmpty
                ? request.from
                : choice.forRollback(request.returnsTo);
        if (next.from == null && !next.startsEmpty && request.returnsTo == 0) {
            choice.inherit(next);
        }
        next.sparesBatch = request.sparesBatch;
        next.isConfirmed = request.isConfirmed;
        next.dropsUnknownState = request.returnsTo != 0 && choice.hasOnlyAddedState(request.returnsTo);

        boolean keepsRun = next.from == null && !request.fresh && !request.restart;
        if (request.suspended) {
            rollout.postpone(next);
        } else if (!keepsRun || !rollout.changeInPlace(version)) {
            rollout.begin(next);
        }
    }

    /** {@code from_savepoint} counts in every mode while the application has no state. */
    private boolean needsFirstSavepoint(Specification wanted) throws ApiException {
        return wanted.fromSavepoint != null && !state.hasState && deployment.newestState().isEmpty()
                && (state.run == null || !state.run.isAdopted);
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
        autoscaler.undoIfFailing(run);
        if (rollout.stopIfEnded() || rollout.stopIfStalled(run)) {
            return;
        }
        deployment.savepoints.step(run, state.entry(state.version).at);
        scale(run);
        if (!sinceUpkeep.exceeds(UPKEEP_INTERVAL)) {
            return;
        }
        sinceUpkeep.reset();
        if (deployment.jobManagers.exists()) {
            deployment.keepOnly(state.run);
            healing.noteHealth(run);
            String requested = newRequest().map(request -> request.from).orElse(null);
            cleanup.step(run, requested);
            OwnJob.followImage(launch.configuration, run);
        } else {
            state.warning = "the job of its JobManagers was deleted";
            state.endsAs = Phase.SUSPENDED;
            deployment.enter(Phase.SWITCHING);
        }
    }

    /** The autoscaler reports its own failures, which must not hold up the rest. */
    private void scale(RunView run) throws ApiException {
        try {
            autoscaler.step(run);
        } catch (ApiException error) {
            throw error;
        } catch (IOException error) {
            LOG.debug("Could not scale the job.", error);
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
