package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.storage.StateFiles;
import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.util.Arrays;
import java.util.Collection;
import java.util.Map;
import java.util.Objects;
import java.util.stream.Collectors;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.Checkpoints;
import org.apache.flink.runtime.checkpoint.OperatorState;
import org.apache.flink.runtime.jobgraph.OperatorID;
import org.apache.flink.runtime.state.changelog.ChangelogStateBackendHandle;

/** What the metadata of a checkpoint or savepoint says about its operators. */
public final class Snapshot {
    /** Small state is inside the metadata, which must not exhaust the heap. */
    private static final long BYTES_MAX = Runtime.getRuntime().maxMemory() / 8;
    /** The state in which each reader of a {@code Source} keeps its positions. */
    private static final String SPLITS = "SourceReaderState";

    private final Map<OperatorID, OperatorState> operators;

    public Snapshot(Collection<OperatorState> states) {
        operators = states.stream().collect(Collectors.toMap(OperatorState::getOperatorID, state -> state));
    }

    static Snapshot read(String location) throws IOException {
        Path file = StateFiles.metadataOf(location);
        if (file.getFileSystem().getFileStatus(file).getLen() > BYTES_MAX) {
            throw new IOException(file + " is too large to be examined");
        }
        try (DataInputStream in =
                new DataInputStream(new BufferedInputStream(file.getFileSystem().open(file)))) {
            ClassLoader loader = Snapshot.class.getClassLoader();
            return new Snapshot(Checkpoints.loadCheckpointMetadata(in, loader, location).getOperatorStates());
        } catch (RuntimeException error) {
            throw new IOException(file + " cannot be read: " + error, error);
        }
    }

    public boolean hasChangelog() {
        return operators.values().stream()
                .flatMap(operator -> operator.getStates().stream())
                .flatMap(subtask -> subtask.getManagedKeyedState().stream())
                .anyMatch(handle -> handle instanceof ChangelogStateBackendHandle);
    }

    /** For the last state of a finished job: whether each source could read on from where it stopped. */
    boolean hasInputPositions() {
        return operators.values().stream()
                .noneMatch(operator -> operator.isFullyFinished() || isSourceWithoutSplits(operator));
    }

    private static boolean isSourceWithoutSplits(OperatorState operator) {
        int[] splits = operator.getStates().stream()
                .flatMap(subtask -> subtask.getManagedOperatorState().stream())
                .map(handle -> handle.getStateNameToPartitionOffsets().get(SPLITS))
                .filter(Objects::nonNull)
                .mapToInt(state -> state.getOffsets().length)
                .toArray();
        return splits.length > 0 && Arrays.stream(splits).sum() == 0;
    }

    /** Whether every operator that has state in the earlier snapshot still has a successor in this one. */
    boolean continues(Snapshot earlier) {
        return earlier.operators.values().stream()
                .filter(operator -> operator.getStateSize() > 0)
                .map(operator -> operators.get(operator.getOperatorID()))
                .allMatch(successor -> successor != null && !successor.isFullyFinished());
    }
}
