package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.controller.ApplicationState.Run;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.sql.SqlChange;
import io.slotkeeper.flink.sql.SqlScript;
import io.slotkeeper.flink.sql.SqlStatement;
import io.slotkeeper.flink.storage.SharedFolders;
import io.slotkeeper.flink.storage.StateFiles;
import io.slotkeeper.flink.storage.Storage;
import io.slotkeeper.flink.storage.VersionFolder;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.util.ExceptionUtils;

/** Finds what is wrong with a run before anything stops. */
final class RunCheck {
    private final Deployment deployment;
    private final ApplicationState state;
    private final Storage storage;

    RunCheck(Deployment deployment, Storage storage) {
        this.deployment = deployment;
        this.storage = storage;
        state = deployment.state;
    }

    RunView check(Run next) throws ApiException, Refusal {
        if (next.from != null || next.startsEmpty) {
            state.givenVersion = next.version;
            state.givenPath = next.from;
        }
        try {
            RunView view = deployment.view(next);
            // Throws if the memory options do not add up.
            TaskExecutorProcessUtils.processSpecFromConfig(view.configuration);
            // Another image may have a file system that the controller's image lacks.
            boolean hasSameImage =
                    Objects.equals(view.configuration.get(Options.IMAGE), deployment.configuration.get(Options.IMAGE));
            if (!next.isAutomatic && !hasBeenStable(view.specification)) {
                checkTimes(view);
                if (hasSameImage) {
                    checkAccess(view);
                }
            }

            if (next.from != null && !storage.isRestorePoint(view, next.from)) {
                throw new FileNotFoundException(next.from + " is no savepoint or checkpoint");
            }
            checkSql(view);
            // A version that is resumed or restarted has been compared at its first request.
            if (next.version != state.givenVersion && next.version != state.version) {
                compareSql(view);
            }
            return view;
        } catch (ApiException error) {
            throw error;
        } catch (IOException | RuntimeException error) {
            throw new Refusal(JobReport.rootCause(ExceptionUtils.stringifyException(error)));
        }
    }

    /** Otherwise the first savepoint or clean-up would find a missing right, days later. */
    private void checkAccess(RunView next) throws Refusal {
        List<String> shared = SharedFolders.localPaths(next.configuration);
        String top = next.configuration.get(HighAvailabilityOptions.HA_STORAGE_PATH);
        for (String folder : List.of(top, SharedFolders.checkpoints(next.configuration))) {
            try {
                storage.call(next, List.of(folder), () -> {
                    shared.forEach(SharedFolders::create);
                    StateFiles.probe(folder);
                    return null;
                });
            } catch (IOException error) {
                throw new Refusal("it cannot use " + folder + ": " + error.getMessage());
            }
        }
    }

    /** The new program has not run yet. Unless its file names a timeout, that of the running one counts. */
    private void checkTimes(RunView next) throws ApiException {
        String text = next.specification.jobmanagers.path("launch").toString();
        try {
            text += next.configuration.contains(Options.APPLICATION_SQL) ? sqlOf(next) : "";
        } catch (IOException error) {
            state.warn("the SQL file cannot be examined: " + error.getMessage());
        }

        long timeoutMs = TransactionTimes.timeoutInText(text);
        if (timeoutMs == 0 && state.run == null) {
            return;
        }
        timeoutMs = timeoutMs == 0 ? next.submission().transactionTimeoutMs : timeoutMs;

        TransactionTimes.warnings(next, timeoutMs).forEach(state::warn);
        if (next.options.containsKey(CheckpointingOptions.CHECKPOINTING_INTERVAL.key())) {
            long intervalMs = next.configuration.get(CheckpointingOptions.CHECKPOINTING_INTERVAL).toMillis();
            TransactionTimes.certainLoss(intervalMs, timeoutMs).ifPresent(state::warn);
        }
    }

    private String sqlOf(RunView run) throws IOException {
        String file = run.configuration.get(Options.APPLICATION_SQL);
        if (file.startsWith(Launch.OWN_DIRECTORY)) {
            Path folder = VersionFolder.of(run.configuration, run.specification.jobmanagers.path("dir_id").textValue());
            byte[] content = Files.readAllBytes(folder.resolve(file.substring(Launch.OWN_DIRECTORY.length())));
            return new String(content, StandardCharsets.UTF_8);
        }

        String location = file.replaceFirst("^local:", "file:");
        return storage.call(run, List.of(location), () -> StateFiles.textOf(location, SqlStatement.FILE_BYTES_MAX));
    }

    /** A version without state runs its program only after the old job has stopped, so the controller checks first. */
    private void checkSql(RunView next) throws Refusal {
        String file = next.configuration.get(Options.APPLICATION_SQL);
        if (file == null || state.run == null || state.isUndivided(file)) {
            return;
        }

        try {
            List<SqlStatement> statements = SqlStatement.split(sqlOf(next));
            // Only the JobManager has the values of variables.
            if (statements.stream().noneMatch(each -> each.option().isPresent() && each.text.contains("${env:"))) {
                SqlScript.divide(statements, next.configuration.toMap(), next.configuration.get(Options.FLINK_VERSION, ""));
            }
        } catch (IOException error) {
            state.warn("the SQL file cannot be examined: " + error.getMessage());
        } catch (IllegalArgumentException refusal) {
            throw new Refusal(refusal.getMessage());
        }
    }

    private void compareSql(RunView next) throws ApiException, Refusal {
        int writer = state.stableVersion == 0 ? state.version : state.stableVersion;
        String file = next.configuration.get(Options.APPLICATION_SQL);
        if (file == null || writer == 0 || deployment.newestState().isEmpty() && !isStreaming()) {
            return;
        }
        RunView earlier = new RunView(next.stored, deployment.specification(writer));
        String oldFile = earlier.configuration.get(Options.APPLICATION_SQL);
        if (oldFile == null || oldFile.equals(file)) {
            return;
        }

        Optional<String> risk;
        try {
            risk = SqlChange.compare(sqlOf(earlier), sqlOf(next));
        } catch (IOException error) {
            risk = Optional.of("the SQL files cannot be compared, so a query that has moved may get the state of "
                    + "another: " + JobReport.rootCause(error.toString()));
        }
        if (risk.isPresent()) {
            requireConsent(next.stored, risk.get());
        }
    }

    /** A job without a checkpoint so far takes one when it is replaced. */
    private boolean isStreaming() throws ApiException {
        if (state.run == null) {
            return false;
        }
        RunView running = deployment.view(state.run);
        return running.job().has("running_since") && !running.isBatch();
    }

    /** Refuses a run that can give wrong results, unless the user has agreed. */
    void requireConsent(Run next, String risk) throws Refusal {
        if (!next.isConfirmed) {
            state.question = risk + ". Go on?";
            throw new Refusal(risk + ". To go on, repeat the command with `--yes`");
        }
        state.warn(risk);
    }

    boolean hasBeenStable(Specification wanted) throws ApiException {
        for (ApplicationState.Version entry : state.history) {
            if (entry.outcome.equals("stable")
                    && deployment.specification(entry.number).jobmanagers.equals(wanted.jobmanagers)) {
                return true;
            }
        }
        return false;
    }
}
