package io.slotkeeper.flink;

import io.slotkeeper.flink.ApplicationState.Phase;
import io.slotkeeper.flink.ApplicationState.Run;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.apache.flink.util.ExceptionUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The phases that replace one run by the next. Every step can be repeated.
 *
 * <p>The record {@code restore} moves before any sink commits, and is read only under the cluster's lease. So an
 * upgrade and a rollback both resume exactly where the committed output ends.
 */
final class Rollout {
    private static final Logger LOG = LoggerFactory.getLogger(Rollout.class);
    /** After this time without room for both runs, the old one stops first. */
    private static final Duration ROOM_WAIT = Duration.ofSeconds(10);
    /** The new version may be the cure for slow checkpoints, so the upgrade then uses the last completed one. */
    private static final Duration CHECKPOINT_WAIT = Duration.ofMinutes(1);
    /** After this time without room, a new version whose job does not run is rolled back. */
    private static final Duration OUTAGE_WAIT = Duration.ofMinutes(1);
    private static final String ROOM_IS_COMING = "ready|backoff|waiting_for_workers|preempting";
    private static final int OLD_FOLDERS_MAX = 100;

    private final Deployment deployment;
    private final ApplicationState state;
    private final Storage storage;
    private final Stopwatch sinceProgress = new Stopwatch();
    private String firstCheckpoint;
    private boolean hasAskedForRoom;

    Rollout(Deployment deployment, Storage storage) {
        this.deployment = deployment;
        this.storage = storage;
        state = deployment.state;
    }

    void begin(Run next) throws ApiException {
        state.next = next;
        if (next.from != null || next.startsEmpty) {
            state.givenVersion = next.version;
            state.givenPath = next.from;
        }
        try {
            RunView view = deployment.view(next);
            // Throws if the memory options do not add up.
            TaskExecutorProcessUtils.processSpecFromConfig(view.configuration);
            if (next.from != null && !storage.as(view.configuration).isRestorePoint(next.from)) {
                throw new FileNotFoundException(next.from + " is no savepoint or checkpoint");
            }
            next.spareTaskManagers = state.run == null ? 0 : taskManagersFor(view, deployment.view(state.run));
        } catch (ApiException error) {
            throw error;
        } catch (IOException | RuntimeException error) {
            abandon(JobReport.rootCause(ExceptionUtils.stringifyException(error)));
            return;
        }
        enter(state.run == null ? Phase.SWITCHING : Phase.PREPARING);
    }

    /** Only {@code main()} knows the real parallelism. Flink corrects a wrong estimate. */
    private static int taskManagersFor(RunView next, RunView old) throws ApiException {
        int slots = next.configuration.get(CoreOptions.DEFAULT_PARALLELISM);
        if (slots == old.configuration.get(CoreOptions.DEFAULT_PARALLELISM)) {
            slots = old.taskManagers().size() * old.configuration.get(TaskManagerOptions.NUM_TASK_SLOTS);
        }
        return -Math.floorDiv(-slots, next.configuration.get(TaskManagerOptions.NUM_TASK_SLOTS));
    }

    void step() throws Exception {
        switch (state.phase) {
            case PREPARING:
                prepare(deployment.view(state.next));
                break;
            case SAVING:
                save(deployment.view(state.run));
                break;
            case SWITCHING:
                switchRuns();
                break;
            default:
                watchStart(deployment.view(state.run));
        }
    }

    private void enter(Phase phase) throws ApiException {
        hasAskedForRoom = false;
        firstCheckpoint = null;
        sinceProgress.reset();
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
        if (!declare(state.run)) {
            return;
        }
        Set<String> managers = next.jobManagers();
        // A TaskManager must not take the room of its JobManager.
        if (!managers.isEmpty()) {
            next.requestSpares(state.next.spareTaskManagers);
        }
        Set<String> workers = next.taskManagers();
        Set<String> ready = deployment.inbox.ready();
        boolean haveStarted = ready.containsAll(managers) && ready.containsAll(workers);
        boolean isComplete = !managers.isEmpty() && workers.size() >= state.next.spareTaskManagers;
        JsonNode shortage = isComplete ? MissingNode.getInstance() : next.shortage();
        String cause = shortage.path("cause").asText();
        if (!haveStarted || cause.matches(ROOM_IS_COMING)) {
            sinceProgress.reset();
        }
        Optional<String> exit = next.repeatedExit();
        if (exit.isPresent()) {
            abandon(exit.get());
        } else if (workers.isEmpty() && cause.matches("never_fits|queue_stopped") && sinceProgress.exceeds(ROOM_WAIT)) {
            abandon("its processes cannot be placed: " + shortage.path("detail").asText());
        } else if (haveStarted && isComplete || sinceProgress.exceeds(ROOM_WAIT)) {
            stop();
        } else if (isOverdue(next)) {
            abandon("its processes did not start within `start_timeout`. " + shortage.path("detail").asText(""));
        }
    }

    /** Ends the current run, with a savepoint or checkpoint if its job can take one. */
    void stop() throws ApiException {
        state.trigger = FlinkRest.newTriggerId();
        if (state.run == null || state.run.holdsCheckpoints) {
            enter(Phase.SWITCHING);
            return;
        }
        RunView run = deployment.view(state.run);
        JsonNode job = run.job();
        if (state.next == null || deployment.view(state.next).specification.upgrade.equals("savepoint")) {
            // The standby of `flink up` would not wait for the savepoint's outcome.
            if (job.has("running_since") && !job.has("batch") && !state.run.isAdopted) {
                try {
                    // After the stop, the job could not go on without this access.
                    storage.as(run.configuration).isRestorePoint(run.savepointDirectory());
                } catch (IOException | IllegalArgumentException error) {
                    abandon("the controller cannot read " + run.savepointDirectory() + ": " + error.getMessage());
                    return;
                }
                deployment.savepoints.begin(state.trigger, state.next == null ? "suspend" : "upgrade", run, null);
            } else {
                state.warning = "the job could take no savepoint, so its last checkpoint counts";
            }
        }
        state.savingTerm = deployment.cluster.term();
        enter(job.has("batch") ? Phase.SWITCHING : Phase.SAVING);
    }

    private void save(RunView run) throws IOException {
        Optional<Savepoints.Entry> savepoint = deployment.savepoints.get(state.trigger);
        if (deployment.cluster.term() != state.savingTerm || deployment.cluster.get("result").isPresent()) {
            enter(Phase.SWITCHING);
        } else if (savepoint.isPresent()) {
            stopWithSavepoint(run, savepoint.get());
        } else {
            takeLastCheckpoint(run);
        }
    }

    private void stopWithSavepoint(RunView run, Savepoints.Entry entry) throws IOException {
        Optional<String> path;
        try {
            path = run.pollSavepoint(entry, true);
            sinceProgress.reset();
        } catch (ApiException error) {
            throw error;
        } catch (FlinkRest.OperationFailed error) {
            // The savepoint can be complete, and its output committed, although the stop has failed.
            path = storage.as(run.configuration).savepointIn(entry.folder);
            if (path.isEmpty()) {
                deployment.savepoints.end(entry, null, error.getMessage());
                abandon("the savepoint failed: " + error.getMessage());
            }
        } catch (IOException unanswered) {
            LOG.debug("Could not ask for the savepoint.", unanswered);
            if (sinceProgress.exceeds(CHECKPOINT_WAIT)) {
                enter(Phase.SWITCHING);
            }
            return;
        }
        if (path.isPresent()) {
            deployment.savepoints.end(entry, path.get(), null);
            enter(Phase.SWITCHING);
        }
    }

    private void takeLastCheckpoint(RunView run) throws ApiException {
        String problem = null;
        try {
            if (!run.pollCheckpoint(state.trigger)) {
                if (!deployment.inPhase.exceeds(CHECKPOINT_WAIT)) {
                    return;
                }
                problem = "it takes more than a minute";
            }
        } catch (ApiException error) {
            throw error;
        } catch (IOException error) {
            problem = String.valueOf(error.getMessage());
        }
        Optional<String> last = RestorePoint.read(deployment.cluster).map(point -> point.path);
        boolean needsState = state.next == null || !state.next.startsEmpty && state.next.from == null;
        // Flink's pointer to a checkpoint in the JobManager's memory is a text in angle brackets.
        if (needsState && last.filter(path -> path.startsWith("<")).isPresent()) {
            abandon("the job keeps its checkpoints in memory; use `upgrade: savepoint`");
        } else if (needsState && problem != null && last.isEmpty() && (state.hasState || state.run.isAdopted)) {
            abandon("the job took no checkpoint (" + problem + "), and " + Controller.STATE_LOST);
        } else {
            if (needsState && problem != null && last.isPresent()) {
                state.warning = "the job took no new checkpoint, so its last one counts: " + problem;
            }
            enter(Phase.SWITCHING);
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
            deployment.lockCluster();
        }
        // The next leader only takes over the spares that are granted before it wins.
        if (!declare(null) || next != null && next.spares.waiting() > 0) {
            return;
        }
        Optional<Long> lock = deployment.lockCluster();
        if (lock.isEmpty()) {
            return;
        }
        Optional<String> kept = settleRestorePoint(lock.get(), state.run == null ? next : deployment.view(state.run));
        deployment.clearCluster(lock.get());
        deployment.cluster.resign(lock.get(), Api.TIME_LIMIT);
        if (state.run != null) {
            if (state.run.version == state.givenVersion && hasOwnState()) {
                state.givenVersion = 0;
            }
            state.oldFolders.addAll(deployment.view(state.run).folders());
            state.oldFolders.subList(0, Math.max(0, state.oldFolders.size() - OLD_FOLDERS_MAX)).clear();
            if (state.entry(state.run.version).outcome.equals("deploying")) {
                state.conclude(state.run.version, "superseded", null);
            }
        }
        state.run = null;
        state.trigger = null;
        state.hasState |= kept.isPresent();
        if (next == null) {
            answer(state.endsAs);
        } else {
            start(next, kept);
        }
    }

    private boolean hasOwnState() throws ApiException {
        return RestorePoint.read(deployment.cluster).filter(point -> point.isOf(state.run)).isPresent();
    }

    /** Returns the path of the newest state. */
    private Optional<String> settleRestorePoint(long lock, RunView run) throws Exception {
        RestorePoint point = new RestorePoint(deployment.cluster, lock, state.run == null ? null : state.run.id);
        if (deployment.savepoints.isBusy() && run != null) {
            deployment.savepoints.settle(storage.as(run.configuration));
        }
        Optional<Savepoints.Entry> savepoint = deployment.savepoints.get(state.trigger);
        if (savepoint.isPresent() && savepoint.get().path != null) {
            point.set(savepoint.get().path, false);
        } else if (savepoint.isPresent()) {
            state.warning = "the savepoint did not complete, so the last checkpoint counts";
        } else if (state.next == null && state.endsAs == Phase.FINISHED) {
            point.clear();
        } else if (run != null && (state.run == null || state.run.isAdopted) && !point.isUpToDate()) {
            storage.as(run.configuration);
            try (ClusterStore store = new ClusterStore(run.configuration)) {
                store.during(new Leadership(lock, System.nanoTime(), Api.TIME_LIMIT)).pointAtNewestCheckpoint();
            }
        }
        return RestorePoint.read(deployment.cluster).map(value -> value.path);
    }

    private void start(RunView next, Optional<String> kept) throws ApiException {
        Run run = next.stored;
        if (run.version == state.givenVersion) {
            run.from = state.givenPath;
        } else {
            if (kept.isPresent() && state.givenVersion != 0 && state.error == null) {
                state.warning = "version " + state.givenVersion + " did not start with the state that it was given, "
                        + "so the application's newest state counts";
            }
            if (kept.isEmpty() && state.hasState) {
                abandon(Controller.STATE_LOST);
                return;
            }
            run.from = kept.or(() -> Optional.ofNullable(state.givenPath)).orElse(next.specification.fromSavepoint);
        }
        run.holdsCheckpoints = state.stableVersion != 0 && state.stableVersion != run.version;
        if (run.version != state.stableVersion) {
            state.entry(run.version).from = run.from;
        }
        state.run = run;
        state.next = null;
        state.version = run.version;
        enter(Phase.STARTING);
    }

    private void watchStart(RunView run) throws ApiException {
        deployment.keepOnly(state.run);
        JsonNode job = run.job();
        Optional<JsonNode> result = deployment.cluster.read("result", JsonNode.class);
        Optional<String> failure = run.repeatedExit().or(() -> RunView.crashLoop(job));
        JsonNode shortage = state.run.holdsCheckpoints && !job.has("running_since") ? run.shortage() : null;
        if (shortage == null || shortage.path("cause").asText("ready").matches(ROOM_IS_COMING)) {
            sinceProgress.reset();
        } else if (sinceProgress.exceeds(OUTAGE_WAIT)) {
            failure = Optional.of("there is no room for it: " + shortage.path("detail").asText());
        }
        if (result.filter(ended -> ended.path("status").asText().equals("SUCCEEDED")).isPresent()) {
            state.conclude(state.version, "stable", null);
            stopIfEnded();
        } else if (result.isPresent() || failure.isPresent()) {
            rollBack(result.isPresent() ? causeOf(result.get()) : failure.get());
        } else if (run.isSteady(job) && (job.has("batch") || hasFirstCheckpoint(run))) {
            declareStable();
        } else if (isOverdue(run)) {
            String seen = job.path("last_error").asText(
                    run.shortage().path("detail").asText("the job is " + job.path("state").asText("not submitted")));
            rollBack("it was not stable within `start_timeout`: " + seen);
        }
    }

    private boolean hasFirstCheckpoint(RunView run) throws ApiException {
        if (state.run.holdsCheckpoints) {
            state.run.holdsCheckpoints = false;
            enter(Phase.STARTING);
        }
        try {
            firstCheckpoint = Objects.requireNonNullElseGet(firstCheckpoint, FlinkRest::newTriggerId);
            if (!run.pollCheckpoint(firstCheckpoint)) {
                return false;
            }
        } catch (IOException error) {
            LOG.info("No first checkpoint yet: {}", error.getMessage());
            firstCheckpoint = null;
        }
        state.run.hasCheckpoint = hasOwnState();
        return state.run.hasCheckpoint;
    }

    private void declareStable() throws ApiException {
        state.version = state.run.version;
        state.stableVersion = state.version;
        state.givenVersion = 0;
        state.run.holdsCheckpoints = false;
        state.hasState |= state.run.hasCheckpoint;
        state.conclude(state.version, "stable", null);
        answer(Phase.RUNNING);
    }

    /** Makes a version the current one if no process has to change for it. Returns whether it has. */
    boolean changeInPlace(int version) throws ApiException {
        JsonNode wanted = deployment.specification(version).jobmanagers;
        if (state.version == 0 || !state.entry(state.version).outcome.equals("stable")
                || !deployment.specification(state.version).jobmanagers.equals(wanted)) {
            return false;
        }
        if (state.run != null && !state.run.isAdopted) {
            state.run.version = version;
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

    private void rollBack(String cause) throws ApiException {
        String failed = "version " + state.version + " failed: " + cause;
        if (state.version == state.stableVersion) {
            // This version has worked before, so the cause may be outside it. Flink keeps trying.
            state.error = state.error == null ? failed : state.error + "\n" + failed;
            answer(Phase.RUNNING);
            return;
        }
        state.error = failed;
        state.conclude(state.version, state.stableVersion == 0 ? "failed" : "rolled_back", cause);
        state.endsAs = Phase.FAILED;
        if (state.stableVersion != 0) {
            state.next = deployment.newRun(state.stableVersion);
            state.next.spareTaskManagers = taskManagersFor(deployment.view(state.next), deployment.view(state.run));
            // Its JobManager must wait in line before the failed one frees its room.
            deployment.keepOnly(state.run, state.next);
        }
        enter(Phase.SWITCHING);
    }

    /** Gives up the request, and leaves the current run as it is. */
    private void abandon(String cause) throws ApiException {
        state.error = cause;
        if (state.next != null) {
            state.error = "version " + state.next.version + " failed: " + cause;
            state.conclude(state.next.version, "failed", cause);
        }
        state.next = null;
        state.trigger = null;
        if (state.version != 0 && (state.phase == Phase.SUSPENDED || state.phase == Phase.FINISHED)) {
            answer(state.phase);
        } else if (state.run == null) {
            state.endsAs = Phase.FAILED;
            enter(Phase.SWITCHING);
        } else {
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
        boolean hasSavepoint =
                RestorePoint.read(deployment.cluster).filter(point -> point.isOf(state.run) && !point.claim).isPresent();
        if (status.equals("CANCELED") || status.equals("SUCCEEDED") && hasSavepoint) {
            state.endsAs = Phase.SUSPENDED;
            state.warning = "the job was stopped through Flink";
        } else if (status.equals("SUCCEEDED")) {
            state.endsAs = Phase.FINISHED;
            state.hasState = false;
            state.givenPath = null;
            // A rollback would run the finished work again.
            state.stableVersion = 0;
        } else {
            state.endsAs = Phase.FAILED;
            state.error = causeOf(result.get());
        }
        enter(Phase.SWITCHING);
        return true;
    }

    private String causeOf(JsonNode result) throws ApiException {
        JsonNode status = deployment.cluster.read("status", JsonNode.class).orElse(MissingNode.getInstance());
        String diagnostics = result.path("diagnostics").asText();
        return status.path("jobs").path(0).path("error").asText(
                diagnostics.isEmpty() ? "it ended as " + result.path("status").asText() : JobReport.rootCause(diagnostics));
    }

    private void answer(Phase phase) throws ApiException {
        state.answered = state.request;
        enter(phase);
    }

    private boolean isOverdue(RunView run) {
        Specification terms = run.specification;
        return deployment.inPhase.exceeds(Duration.ofMillis(terms.startTimeoutMs + terms.stableAfterMs));
    }
}
