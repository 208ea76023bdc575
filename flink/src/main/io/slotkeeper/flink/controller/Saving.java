package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.controller.ApplicationState.Phase;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.storage.StateFiles;
import io.slotkeeper.flink.storage.Storage;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The phase {@code SAVING}: the running job takes its last checkpoint, or stops with a savepoint. */
final class Saving {
    private static final Logger LOG = LoggerFactory.getLogger(Saving.class);
    private static final Duration CANCEL_INTERVAL = Duration.ofMillis(100);
    private static final Duration CANCEL_WAIT = Duration.ofSeconds(30);

    private final Deployment deployment;
    private final ApplicationState state;
    private final Storage storage;
    private final Stopwatch sinceAnswer = new Stopwatch();

    Saving(Deployment deployment, Storage storage) {
        this.deployment = deployment;
        this.storage = storage;
        state = deployment.state;
    }

    /** Returns the next phase. */
    Phase begin() throws ApiException, Refusal {
        if (state.run != null && state.next != null && state.next.sparesBatch
                && deployment.view(state.run).isBatch() && deployment.cluster.get("result").isEmpty()) {
            throw new Refusal("it would stop the running batch job; wait for that job, or repeat the command with `--yes`");
        }

        state.trigger = FlinkRest.newTriggerId();
        if (state.run == null || state.run.holdsCheckpoints) {
            return Phase.SWITCHING;
        }
        RunView run = deployment.view(state.run);
        RunView next = state.next == null ? run : deployment.view(state.next);
        JsonNode job = run.job();
        deployment.savepoints.poll(run);
        // Only a canonical savepoint can be read by another backend.
        boolean changesBackend = needsState() && !run.backend().equals(next.backend());
        if (state.next == null || next.specification.upgrade.equals("savepoint") || changesBackend) {
            // The standby of `flink up` would not wait for the savepoint's outcome.
            if (job.has("running_since") && !job.has("batch") && !state.run.isAdopted
                    && !deployment.savepoints.isBusy()) {
                beginSavepoint(run, changesBackend ? "canonical" : formatFor(run, next));
            } else {
                state.warn("the job could take no savepoint, so its last checkpoint counts");
            }
        } else if (needsState() && state.next.version != state.version && job.has("unaligned")) {
            state.warn("the job takes unaligned checkpoints, from which Flink supports no changed job graph "
                    + "and no other Flink version; use `upgrade: savepoint` for those");
        }
        state.savingTerm = deployment.cluster.term();
        sinceAnswer.reset();
        return job.has("batch") ? Phase.SWITCHING : Phase.SAVING;
    }

    /** Released TaskManagers run on for a moment. A program without state must find the target as they leave it. */
    void cancelIfNextLacksState() {
        // A cluster of `flink up` would end with its job, and delete the Slotkeeper jobs that the next run uses.
        if (state.run == null || state.run.isAdopted || state.next == null || !state.next.lacksState) {
            return;
        }

        try {
            FlinkRest rest = deployment.view(state.run).rest();
            deployment.checkLease();
            Stopwatch waited = new Stopwatch();
            while (rest.cancelJobs() && Threads.pause(CANCEL_INTERVAL)) {
                if (waited.exceeds(CANCEL_WAIT)) {
                    state.warn("the old job did not stop within " + CANCEL_WAIT.toSeconds() + " s, so its processes "
                            + "may write while the new version's main() runs");
                    return;
                }
            }
        } catch (IOException error) {
            LOG.info("Did not cancel the job, which may have ended already: {}", error.toString());
        }
    }

    /** RocksDB writes and reads its own format much faster, but no other backend can read it. */
    private String formatFor(RunView run, RunView next) throws ApiException {
        String oldBackend = run.submission().options.get(StateBackendOptions.STATE_BACKEND.key());
        String newBackend = Preparation.of(deployment.inbox, next.stored).map(prepared -> prepared.backend).orElse(null);
        boolean keepsRocksDb = "rocksdb".equalsIgnoreCase(oldBackend) && "rocksdb".equalsIgnoreCase(newBackend);
        boolean keepsFlink = Stream.of(Options.FLINK_VERSION, Options.IMAGE)
                .allMatch(option -> Objects.equals(run.configuration.get(option), next.configuration.get(option)));

        boolean isNative = state.next != null && next.specification.choosesFormat && keepsRocksDb && keepsFlink;
        return isNative ? "native" : run.savepointFormat(next.specification);
    }

    private void beginSavepoint(RunView run, String format) throws ApiException, Refusal {
        try {
            // After the stop, the job could not go on without this access.
            storage.isRestorePoint(run, run.savepointDirectory());
        } catch (IOException | IllegalArgumentException error) {
            throw new Refusal(
                    "the controller cannot read " + run.savepointDirectory() + ": " + error.getMessage());
        }
        String kind = state.next == null ? "suspend" : "upgrade";
        deployment.savepoints.begin(state.trigger, kind, run, null, format);
    }

    /** Returns whether the run can end. {@code isReplaced} says that a later version waits. */
    boolean step(boolean isReplaced) throws IOException, Refusal {
        RunView run = deployment.view(state.run);
        Optional<Savepoints.Entry> savepoint = deployment.savepoints.get(state.trigger);
        if (deployment.cluster.term() != state.savingTerm || deployment.cluster.get("result").isPresent()) {
            checkAge(run, "its JobManager has ended");
            return true;
        }
        if (savepoint.isEmpty()) {
            return takeCheckpoint(run, isReplaced);
        }
        // The later version may be the cure for a savepoint that does not end.
        return stopWithSavepoint(run, savepoint.get())
                || isReplaced && deployment.inPhase.exceeds(run.patience());
    }

    private boolean stopWithSavepoint(RunView run, Savepoints.Entry entry) throws IOException, Refusal {
        Optional<String> path;
        try {
            path = run.pollSavepoint(entry, true);
            sinceAnswer.reset();
        } catch (ApiException error) {
            throw error;
        } catch (FlinkRest.OperationFailed error) {
            // The savepoint can be complete, and its output committed, although the stop has failed.
            path = storage.savepointIn(run, entry.folder);
            if (path.isEmpty()) {
                deployment.savepoints.end(entry, null, error.getMessage());
                throw new Refusal("the savepoint failed: " + error.getMessage());
            }
        } catch (IOException unanswered) {
            LOG.debug("Could not ask for the savepoint.", unanswered);
            return sinceAnswer.exceeds(Savepoints.ANSWER_WAIT);
        }
        if (path.isPresent()) {
            deployment.savepoints.end(entry, path.get(), null);
        }
        return path.isPresent();
    }

    private boolean takeCheckpoint(RunView run, boolean isReplaced) throws ApiException, Refusal {
        String problem = null;
        try {
            if (!run.pollCheckpoint(state.trigger)) {
                // The new version may be the cure for slow checkpoints. A savepoint has had its time already.
                boolean isStuck = deployment.savepoints.isBusy();
                if (!isStuck && !deployment.inPhase.exceeds(run.patience()) || !isReplaced && isTooOld(run)) {
                    return false;
                }
                problem = isStuck
                        ? "a savepoint does not end"
                        : "it takes more than " + run.patience().toSeconds() + " s";
            }
        } catch (ApiException error) {
            throw error;
        } catch (IOException error) {
            problem = String.valueOf(error.getMessage());
        }
        Optional<String> last = deployment.newestState();
        if (needsState() && last.isPresent() && !StateFiles.isFile(last.get())) {
            throw new Refusal("the job keeps its checkpoints in memory; use `upgrade: savepoint`");
        }
        if (needsState() && problem != null && last.isPresent()) {
            checkAge(run, problem);
            state.warn("the job took no new checkpoint, so its last one counts: " + problem);
        } else if (needsState() && problem != null && (state.hasState || state.run.isAdopted)) {
            throw new Refusal("the job took no checkpoint (" + problem + "), and " + Controller.STATE_LOST);
        }
        return true;
    }

    /** A job that may have stopped with a savepoint cannot go on, so only a checkpoint is refused. */
    private void checkAge(RunView run, String problem) throws ApiException, Refusal {
        if (deployment.savepoints.get(state.trigger).isEmpty() && isTooOld(run)) {
            throw new Refusal("the job took no new checkpoint (" + problem
                    + "), and its last one is older than `checkpoint_max_age`");
        }
    }

    private boolean isTooOld(RunView run) throws ApiException {
        long limitMs = state.next == null ? 0 : deployment.view(state.next).specification.checkpointMaxAgeMs;
        Optional<String> last = limitMs == 0 || !needsState() ? Optional.empty() : deployment.newestState();
        try {
            String path = last.orElse(null);
            return path != null && storage.call(run, List.of(path), () -> StateFiles.ageOf(path)).toMillis() > limitMs;
        } catch (IOException error) {
            LOG.info("The age of the last checkpoint is unknown: {}", error.toString());
            return true;
        }
    }

    private boolean needsState() {
        return state.next == null || !state.next.startsEmpty && state.next.from == null;
    }
}
