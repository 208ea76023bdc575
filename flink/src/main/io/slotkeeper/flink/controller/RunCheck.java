package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.controller.ApplicationState.Run;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.sql.SqlChange;
import io.slotkeeper.flink.sql.SqlStatement;
import java.io.FileNotFoundException;
import java.io.IOException;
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
            if (next.from != null && !storage.as(view.configuration).isRestorePoint(next.from)) {
                throw new FileNotFoundException(next.from + " is no savepoint or checkpoint");
            }
            if (next.version != state.givenVersion) {
                compareSql(view);
            }
            return view;
        } catch (ApiException error) {
            throw error;
        } catch (IOException | RuntimeException error) {
            throw new Refusal(JobReport.rootCause(ExceptionUtils.stringifyException(error)));
        }
    }

    private void compareSql(RunView next) throws ApiException, Refusal {
        int writer = state.stableVersion == 0 ? state.version : state.stableVersion;
        String file = next.configuration.get(Options.APPLICATION_SQL);
        if (file == null || writer == 0 || deployment.newestState().isEmpty()) {
            return;
        }
        Launch earlier = deployment.specification(writer).launch(next.stored);
        String oldFile = earlier.configuration.get(Options.APPLICATION_SQL);
        if (oldFile == null || oldFile.equals(file)) {
            return;
        }
        try {
            storage.as(next.configuration);
            String old = storage.textOf(oldFile, SqlStatement.FILE_BYTES_MAX);
            SqlChange.compare(old, storage.textOf(file, SqlStatement.FILE_BYTES_MAX)).ifPresent(state::warn);
        } catch (IOException error) {
            state.warn("the SQL files cannot be compared, so a query that has moved may get the state of "
                    + "another: " + JobReport.rootCause(error.toString()));
        }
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
