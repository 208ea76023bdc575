package io.slotkeeper.flink;

import java.time.Duration;
import java.util.List;
import java.util.Locale;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointStatsSnapshot;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStats;
import org.apache.flink.runtime.execution.ExecutionState;
import org.apache.flink.runtime.executiongraph.AccessExecutionVertex;
import org.apache.flink.runtime.executiongraph.ArchivedExecutionGraph;
import org.apache.flink.runtime.executiongraph.ErrorInfo;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** What {@code slotkeeper flink list} shows of one job. */
final class JobReport {
    /** A job in a crash loop also runs for moments. It counts as running after a checkpoint, or this time. */
    private static final Duration STEADY_AFTER = Duration.ofSeconds(5);
    private static final int NAME_CHARS_MAX = 100;
    private static final int ERROR_CHARS_MAX = 500;

    private JobReport() {}

    static ObjectNode of(ExecutionGraphInfo job, boolean lacksRoom) {
        ArchivedExecutionGraph graph = job.getArchivedExecutionGraph();
        ErrorInfo failure = graph.getFailureInfo();
        for (ErrorInfo entry : job.getExceptionHistory()) {
            failure = failure == null || entry.getTimestamp() > failure.getTimestamp() ? entry : failure;
        }
        String state;
        if (graph.getState().isGloballyTerminalState()) {
            state = graph.getState().name().toLowerCase(Locale.ROOT);
        } else if (isSteady(graph)) {
            state = "running";
        } else if (failure != null) {
            state = "restarting";
        } else {
            state = lacksRoom ? "waiting" : "starting";
        }
        ObjectNode report = Api.JSON.createObjectNode()
                .put("id", graph.getJobID().toString())
                .put("name", shorten(graph.getJobName(), NAME_CHARS_MAX))
                .put("state", state);
        if (failure != null && List.of("restarting", "failed").contains(state)) {
            report.put("error", rootCause(failure.getExceptionAsString()));
        }
        return report;
    }

    /** The first line of the innermost exception of a stack trace. */
    static String rootCause(String trace) {
        String[] causes = trace.split("\nCaused by: ");
        String line = causes[causes.length - 1].lines().findFirst().orElse("");
        return shorten(line.replace("org.apache.flink.util.SerializedThrowable: ", ""), ERROR_CHARS_MAX);
    }

    private static boolean isSteady(ArchivedExecutionGraph graph) {
        CheckpointStatsSnapshot statistics = graph.getCheckpointStatsSnapshot();
        // Only a batch job has no statistics. It runs its tasks in turns.
        boolean isBatch = statistics == null;
        long since = 0;
        for (AccessExecutionVertex task : graph.getAllExecutionVertices()) {
            ExecutionState state = task.getExecutionState();
            if (state == ExecutionState.RUNNING || state == ExecutionState.FINISHED) {
                long start = task.getStateTimestamp(ExecutionState.RUNNING);
                since = isBatch && since != 0 ? Math.min(since, start) : Math.max(since, start);
            } else if (!isBatch) {
                return false;
            }
        }
        if (graph.getState() != JobStatus.RUNNING || since == 0) {
            return false;
        }
        CompletedCheckpointStats latest = isBatch ? null : statistics.getHistory().getLatestCompletedCheckpoint();
        return System.currentTimeMillis() - since >= STEADY_AFTER.toMillis()
                || latest != null && latest.getTriggerTimestamp() >= since;
    }

    private static String shorten(String text, int length) {
        return text.substring(0, text.offsetByCodePoints(0, Math.min(length, text.codePointCount(0, text.length()))));
    }
}
