package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.ApplicationState.Phase;
import io.slotkeeper.flink.controller.ApplicationState.Run;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.storage.Storage;
import java.io.IOException;
import java.time.Duration;
import java.util.Optional;
import java.util.regex.Pattern;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The phases that replace one run by the next. Every step can be repeated. */
final class Rollout {
    private static final Logger LOG = LoggerFactory.getLogger(Rollout.class);
    /** Causes which show that a job cannot read its state, in contrast to an outage of the storage. */
    private static final Pattern UNREADABLE_STATE = Pattern.compile("StateMigration|InvalidClass|ClassNotFound|Kryo"
            + "|(Unknown|Unrecognized|Unsupported).{0,20} version|serialized with version|Unexpected state handle"
            + "|Failed to rollback to checkpoint");

    private final Deployment deployment;
    private final ApplicationState state;
    private final RunCheck runCheck;
    private final Saving saving;
    private final StateChoice choice;
    private final Healing healing;
    private Preparing preparing;
    private Trial trial;
    private boolean hasAskedForRoom;

    Rollout(Deployment deployment, Storage storage, StateChoice choice, Healing healing) {
        this.deployment = deployment;
        this.choice = choice;
        this.healing = healing;
        state = deployment.state;
        runCheck = new RunCheck(deployment, storage);
        saving = new Saving(deployment, storage);
        preparing = new Preparing(deployment);
        trial = new Trial(deployment);
    }

    void begin(Run next) throws ApiException {
        state.next = next;
        try {
            RunView view = runCheck.check(next);
            if (state.hasFinishedJob && next.version != state.stableVersion) {
                runCheck.requireConsent(next, "the application starts from its beginning, "
                        + "and repeats the jobs that had finished before it failed");
            }
            next.isStrict = !runCheck.hasBeenStable(view.specification);
            next.spareTaskManagers = state.run == null ? 0 : taskManagersFor(view, deployment.view(state.run));
            next.lacksState = state.run != null && choice.lacksState(view);
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
            return;
        }
        enter(state.run == null ? Phase.SWITCHING : Phase.PREPARING);
    }

    /**
     * Suspends the application, so that its next start is of this run's version and from this run's state.
     */
    void postpone(Run next) throws ApiException {
        state.pendingVersion = next.version;
        try {
            runCheck.check(next);
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
            return;
        }
        suspend();
    }

    void suspend() throws ApiException {
        state.endsAs = Phase.SUSPENDED;
        state.restartAt = null;
        stop();
    }

    /** Only {@code main()} knows the real parallelism. Flink corrects a wrong estimate. */
    private static int taskManagersFor(RunView next, RunView old) throws ApiException {
        int slots = next.configuration.get(CoreOptions.DEFAULT_PARALLELISM);
        if (slots == old.configuration.get(CoreOptions.DEFAULT_PARALLELISM)) {
            slots = old.workingTaskManagers() * old.configuration.get(TaskManagerOptions.NUM_TASK_SLOTS);
        }
        return -Math.floorDiv(-slots, next.configuration.get(TaskManagerOptions.NUM_TASK_SLOTS));
    }

    /** {@code isReplaced} says that a later version waits. */
    void step(boolean isReplaced) throws Exception {
        switch (state.phase) {
            case PREPARING:
                prepare(deployment.view(state.next));
                break;
            case SAVING:
                save(isReplaced);
                break;
            case SWITCHING:
                switchRuns();
                break;
            default:
                watchStart(deployment.view(state.run));
        }
    }

    private void enter(Phase phase) throws ApiException {
        if (phase == Phase.SWITCHING && state.run != null) {
            saving.cancelIfNextLacksState();
            // A rollback to a batch version would repeat its work.
            if (state.run.version == state.stableVersion && deployment.view(state.run).isBatch()) {
                state.stableVersion = 0;
            }
        }

        hasAskedForRoom = false;
        trial = new Trial(deployment);
        preparing = new Preparing(deployment);
        deployment.enter(phase);
    }

    /** Returns false if the servers refuse the next run's JobManagers. */
    private boolean declare(Run beside) throws ApiException {
        try {
            deployment.keepOnly(beside, state.next);
            return true;
        } catch (ApiException error) {
            if (!error.is("invalid_request", "forbidden") || state.next == null || state.run != beside) {
                throw error;
            }
            abandon(error.getMessage());
            return false;
        }
    }

    private void prepare(RunView next) throws IOException {
        try {
            if (declare(state.run) && preparing.step(next)) {
                stop();
            }
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
        }
    }

    /** Ends the current run, with a savepoint or checkpoint if its job can take one. */
    private void stop() throws ApiException {
        try {
            enter(saving.begin());
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
        }
    }

    private void save(boolean isReplaced) throws IOException {
        try {
            if (saving.step(isReplaced)) {
                enter(Phase.SWITCHING);
            }
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
        }
    }

    private void switchRuns() throws Exception {
        RunView next = state.next == null ? null : deployment.view(state.next);
        if (state.run != null && !hasAskedForRoom) {
            if (next != null) {
                // These requests wait in line when the old TaskManagers end, so other work does not get ahead.
                int old = deployment.view(state.run).taskManagers().size();
                next.requestSpares(Math.min(state.next.spareTaskManagers, old));
                Threads.pause(next.spares.waiting() > 0 ? Threads.RETRY_DELAY : Duration.ZERO);
            }
            hasAskedForRoom = true;
            // Gives the leader time to step down. After its release, its lease would have to run out.
            boolean isArchiving = Options.archivesJobs(deployment.view(state.run).configuration);
            while (deployment.lockCluster().isEmpty() && isArchiving
                    && !deployment.inPhase.exceeds(StartGate.ARCHIVE_WAIT)) {
                LOG.info("Waiting for Flink to archive the job.");
            }
        }
        // The next leader only takes over the spares that are granted before it wins.
        if (!declare(null) || next != null && next.spares.waiting() > 0) {
            return;
        }
        Optional<Long> lock = deployment.lockCluster();
        if (lock.isEmpty()) {
            return;
        }
        RunView last = state.run == null ? next : deployment.view(state.run);
        Optional<String> newest = deployment.whileLocked(() -> choice.settle(lock.get(), last));
        deployment.clearCluster(lock.get());
        deployment.cluster.resign(lock.get(), Api.TIME_LIMIT);
        if (state.run != null) {
            leaveRun();
        }
        state.trigger = null;
        state.hasState |= newest.isPresent();
        state.undividedSql = state.hasState ? state.undividedSql : null;
        if (next != null) {
            start(next, newest);
            return;
        }
        if (state.pendingVersion != 0) {
            makeCurrent(state.pendingVersion, "pending");
            state.pendingVersion = 0;
        }
        answer(state.endsAs);
    }

    private void leaveRun() throws ApiException {
        if (state.run.version == state.givenVersion && deployment.hasOwnState()) {
            state.givenVersion = 0;
        }
        state.keep(state.entry(state.run.version).from);
        state.keep(state.run.from);
        state.addOldFolders(deployment.view(state.run).folders(), deployment.hasOwnState());
        if (state.entry(state.run.version).outcome.equals("deploying")) {
            state.conclude(state.run.version, "superseded", null);
        }
        state.run = null;
    }

    private void makeCurrent(int version, String outcome) {
        if (state.version != 0 && state.entry(state.version).outcome.equals("pending")) {
            state.conclude(state.version, "superseded", null);
        }
        state.version = version;
        state.conclude(version, outcome, null);
    }

    private void start(RunView next, Optional<String> newest) throws ApiException {
        Run run = next.stored;
        try {
            choice.assign(next, newest);
        } catch (Refusal refusal) {
            abandon(refusal.getMessage());
            return;
        }
        run.holdsCheckpoints = state.stableVersion != 0 && state.stableVersion != run.version && !mayCommitAtOnce(next);
        if (run.version != state.stableVersion) {
            state.entry(run.version).from = run.from;
        }
        state.hasFinishedJob = false;
        state.run = run;
        state.restartAt = null;
        state.next = null;
        makeCurrent(run.version, "deploying");
        enter(Phase.STARTING);
    }

    private boolean mayCommitAtOnce(RunView next) throws ApiException {
        boolean continuesStableState = next.stored.from != null && next.stored.from.equals(state.stablePath);
        return next.specification.commitsEarly()
                || continuesStableState && next.specification.writesStateLike(deployment.specification(state.stableVersion));
    }

    private void watchStart(RunView run) throws ApiException {
        deployment.keepOnly(state.run);
        Optional<JsonNode> result = deployment.cluster.read("result", JsonNode.class);
        Submission submission = run.submission();
        try {
            if (submission.isRefused) {
                throw new Refusal(submission.difference);
            } else if (result.isPresent()) {
                endTrial(run, result.get());
            } else if (trial.step(run)) {
                trial.warnOfKeysWithoutEffect(run);
                declareStable();
            } else if (state.version == state.stableVersion) {
                stopIfStalled(run);
            }
        } catch (Refusal refusal) {
            boolean isCancelled = result.filter(known -> known.path("status").asText().equals("CANCELED")).isPresent();
            // Only a batch application has automatic starts without a stable version.
            if (state.stableVersion == 0 && (run.isBatch() || run.stored.isAutomatic) && !submission.isRefused
                    && !isCancelled) {
                healing.fail(run, refusal.getMessage(), Boolean.TRUE.equals(run.specification.restartFailed));
                enter(Phase.SWITCHING);
            } else {
                rollBack(refusal.getMessage());
            }
        }
    }

    private void endTrial(RunView run, JsonNode result) throws ApiException, Refusal {
        if (!result.path("status").asText().equals("SUCCEEDED")) {
            throw new Refusal(causeOf(result));
        }
        deployment.commits.noteLost();
        trial.checkCommits();

        // A source also returns after it has swallowed an error. From this state, a rollback repeats nothing.
        if (state.replacesRunningState() && !hasStoppedWithSavepoint()
                && choice.resumableState(run).isPresent()) {
            throw new Refusal("its sources ended right after the start, while those of version "
                    + state.stableVersion + " had not");
        }
        state.conclude(state.version, "stable", null);
        state.recover();
        stopIfEnded();
    }

    private void declareStable() throws ApiException {
        state.version = state.run.version;
        state.stableVersion = state.version;
        state.givenVersion = 0;
        state.run.holdsCheckpoints = false;
        state.run.avoidedAgent = null;
        state.hasState |= state.run.hasCheckpoint;
        state.conclude(state.version, "stable", null);
        state.recover();
        choice.confirm();
        answer(Phase.RUNNING);
    }

    /** Makes a version the current one if no process has to change for it. Returns whether it has. */
    boolean changeInPlace(int version) throws ApiException {
        JsonNode wanted = deployment.specification(version).jobmanagers;
        if (state.version == 0 || !state.entry(state.version).outcome.equals("stable")
                || !deployment.specification(state.version).jobmanagers.equals(wanted)) {
            return rescale(version);
        }
        if (state.run != null && !state.run.isAdopted) {
            state.run.version = version;
            state.keep(state.entry(state.version).from);
            trial.warnOfKeysWithoutEffect(deployment.view(state.run));
            declareStable();
            return true;
        }
        if (version == state.version || state.phase != Phase.SUSPENDED && state.phase != Phase.FINISHED) {
            return false;
        }
        state.version = version;
        state.stableVersion = state.stableVersion == 0 ? 0 : version;
        state.conclude(version, "stable", null);
        answer(state.phase);
        return true;
    }

    private boolean rescale(int version) throws ApiException {
        if (!new Rescaling(deployment).begin(version)) {
            return false;
        }

        state.keep(state.entry(state.version).from);
        makeCurrent(version, "deploying");
        enter(Phase.STARTING);
        return true;
    }

    private void rollBack(String cause) throws ApiException {
        boolean mustRepeatOutput = state.run.mayRepeatOutput && state.stablePath != null
                && !state.stablePath.equals(state.run.from) && !deployment.hasOwnState()
                && UNREADABLE_STATE.matcher(cause).find();
        state.fail("version " + state.version + " failed: ", cause);
        if (state.version == state.stableVersion && !mustRepeatOutput) {
            state.run.avoidedAgent = null;
            if (state.run.dropsUnknownState) {
                state.warn("if it cannot read the failed version's state, apply it with `--from "
                        + state.stablePath + "`");
            }
            // If the job has ended, `stopIfEnded` reports this same failure in the next step.
            if (deployment.cluster.get("result").isEmpty()) {
                deployment.notifications.noteFailure(state.version, "Flink keeps trying to run it");
            }
            // This version has worked before, so the cause may be outside it. Flink keeps trying.
            answer(Phase.RUNNING);
            return;
        }
        state.conclude(state.version, state.stableVersion == 0 ? "failed" : "rolled_back", cause);
        // Otherwise a rollback that has been reported goes on from earlier state.
        if (state.version != state.stableVersion) {
            deployment.notifications.noteFailure(state.version,
                    state.stableVersion == 0 ? "is stopped" : "is rolled back to version " + state.stableVersion);
        }
        state.endsAs = Phase.FAILED;
        if (state.stableVersion != 0) {
            state.next = deployment.newRun(state.stableVersion);
            state.next.repeatsOutput = mustRepeatOutput;
            state.next.mayRepeatOutput = !mustRepeatOutput && deployment.view(state.run).specification.commitsEarly();
            state.next.spareTaskManagers = taskManagersFor(deployment.view(state.next), deployment.view(state.run));
            // Its JobManager must wait in line before the failed one frees its room.
            deployment.keepOnly(state.run, state.next);
        }
        enter(Phase.SWITCHING);
    }

    /** Gives up the request, and leaves the current run as it is. */
    private void abandon(String cause) throws ApiException {
        int version = state.next == null ? state.pendingVersion : state.next.version;
        state.fail(version == 0 ? "" : "version " + version + " failed: ", cause);
        if (version != 0) {
            state.conclude(version, "failed", cause);
            deployment.notifications.noteFailure(
                    version, state.run == null ? "is not started" : "does not replace the running job");
        }
        state.pendingVersion = 0;
        deployment.discardNext();
        state.trigger = null;
        if (state.version != 0 && (state.phase == Phase.SUSPENDED || state.phase == Phase.FINISHED)) {
            answer(state.phase);
        } else if (state.run == null) {
            state.endsAs = Phase.FAILED;
            enter(Phase.SWITCHING);
        } else {
            // A later failure of the running job has another cause.
            state.firstFailure = null;
            answer(state.run.version == state.stableVersion ? Phase.RUNNING : Phase.STARTING);
            deployment.keepOnly(state.run);
        }
    }

    /** Ends the run if Flink has ended the application, and returns whether it has. */
    boolean stopIfEnded() throws ApiException {
        Optional<JsonNode> result = deployment.cluster.read("result", JsonNode.class);
        if (result.isEmpty()) {
            return false;
        }
        String status = result.get().path("status").asText();
        RunView run = deployment.view(state.run);
        if (status.equals("CANCELED") || status.equals("SUCCEEDED") && hasStoppedWithSavepoint()) {
            state.endsAs = Phase.SUSPENDED;
            state.warning = "the job was stopped through Flink";
        } else if (status.equals("SUCCEEDED")) {
            state.endsAs = Phase.FINISHED;
            choice.finish(run);
        } else {
            healing.fail(run, causeOf(result.get()), Healing.isWanted(run));
        }
        enter(Phase.SWITCHING);
        return true;
    }

    /** Ends the run if its checkpoints have stalled, and returns whether it has. */
    boolean stopIfStalled(RunView run) throws ApiException {
        Optional<String> stall = healing.stall(run);
        if (stall.isPresent()) {
            healing.fail(run, stall.get(), true);
            enter(Phase.SWITCHING);
        }
        return stall.isPresent();
    }

    private boolean hasStoppedWithSavepoint() throws ApiException {
        return RestorePoint.read(deployment.cluster).filter(point -> point.isOf(state.run) && !point.claim)
                .isPresent();
    }

    private String causeOf(JsonNode result) throws ApiException {
        JsonNode status = deployment.cluster.read("status", JsonNode.class).orElse(MissingNode.getInstance());
        JsonNode job = status.path("jobs").path(0);
        String diagnostics = result.path("diagnostics").asText();

        // After a failover, Flink fails the recovered job with these words if `main()` throws.
        boolean hasOwnError = job.has("error") && !job.get("error").asText().contains("Job recovery is not needed");
        return JobReport.causeOf(job).filter(cause -> hasOwnError).orElse(
                diagnostics.isEmpty() ? "it ended as " + result.path("status").asText() : JobReport.rootCause(diagnostics));
    }

    private void answer(Phase phase) throws ApiException {
        state.answered = state.request;
        enter(phase);
    }
}
