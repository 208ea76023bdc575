package io.slotkeeper.flink.ha;

import java.util.Collection;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointStoreUtil;
import org.apache.flink.runtime.checkpoint.CheckpointsCleaner;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStore;
import org.apache.flink.runtime.persistence.StringResourceVersion;
import org.apache.flink.runtime.state.SharedStateRegistry;

/** A job's completed checkpoints. It keeps the files of a failed job. */
final class CheckpointStore extends DefaultCompletedCheckpointStore<StringResourceVersion> {
    static final CheckpointStoreUtil NAMES = new CheckpointStoreUtil() {
        @Override
        public String checkpointIDToName(long id) {
            return String.format(Locale.ROOT, "%019d", id);
        }

        @Override
        public long nameToCheckpointID(String name) {
            return Long.parseLong(name);
        }
    };

    private final Runnable beforeRestore;
    private final Set<JobStatus> keptAfter;

    CheckpointStore(
            int retained,
            HandleStore<CompletedCheckpoint> handles,
            Collection<CompletedCheckpoint> recovered,
            SharedStateRegistry registry,
            Executor io,
            Runnable beforeRestore,
            Set<JobStatus> keptAfter) {
        super(retained, handles, NAMES, recovered, registry, io);
        this.beforeRestore = beforeRestore;
        this.keptAfter = keptAfter;
    }

    /** Flink calls this to restart tasks. */
    @Override
    public CompletedCheckpoint getLatestCheckpoint() {
        beforeRestore.run();
        List<CompletedCheckpoint> all = getAllCheckpoints();
        return all.isEmpty() ? null : all.get(all.size() - 1);
    }

    /** Flink's own retention is fixed when a job is submitted, so it would miss jobs that run already. */
    @Override
    public void shutdown(JobStatus status, CheckpointsCleaner cleaner) throws Exception {
        super.shutdown(keptAfter.contains(status) ? JobStatus.SUSPENDED : status, cleaner);
    }
}
