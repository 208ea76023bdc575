package io.slotkeeper.flink.ha;

import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.Serializable;
import java.util.Comparator;
import java.util.List;
import java.util.Optional;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.state.RetrievableStateHandle;
import org.apache.flink.runtime.state.RetrievableStreamStateHandle;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Points the records at the newest files, once after each {@code slotkeeper restore} or {@code recover}.
 *
 * <p>Restored records are older than the storage directory, in which Flink has replaced their files. In an
 * ordinary failover the records count, because a deposed leader deletes a file whose record was refused.
 * Every step can be repeated.
 */
public final class Repair {
    private static final Logger LOG = LoggerFactory.getLogger(Repair.class);
    private static final String EPOCH_KEY = "restore-epoch";
    /** The upper 16 bits of a term count the restores. */
    private static final int EPOCH_SHIFT = 48;

    private final ClusterStore.Term stores;
    private final Path folder;

    Repair(ClusterStore.Term stores, Path folder) {
        this.stores = stores;
        this.folder = folder;
    }

    <P extends Serializable> void runIfRestored(Function<P, JobID> jobOf) throws Exception {
        long epoch = stores.term >>> EPOCH_SHIFT;
        if (epoch == 0 || stores.election.get(EPOCH_KEY).filter(done -> done.path("value").asLong() == epoch).isPresent()) {
            return;
        }
        for (JobID job : stores.jobs()) {
            repairCheckpoints(job);
        }
        // An application builds its plan again, and the other files may be of its earlier jars.
        repairHandles(ClusterStore.PLAN, (P plan) -> stores.isApplication ? "" : jobOf.apply(plan).toString());
        // Flink never replaces an application's entry, so a missing one has no successor.
        repairHandles(ClusterStore.APPLICATION, entry -> "");
        stores.pointAtNewestCheckpoint();
        stores.election.putJson(stores.term, EPOCH_KEY, epoch);
    }

    /** A rescaled job has another file, and an ended one has none. */
    private <T extends Serializable> void repairHandles(String kind, Function<T, String> nameOf) throws Exception {
        HandleStore<T> store = stores.handles(kind);
        for (Tuple2<RetrievableStateHandle<T>, String> record : store.getAllAndLock()) {
            if (read(record.f0).isPresent()) {
                continue;
            }
            RetrievableStateHandle<T> successor = null;
            for (RetrievableStateHandle<T> file : this.<T>files(kind)) {
                if (read(file).map(nameOf).equals(Optional.of(record.f1))) {
                    successor = file;
                }
            }
            if (successor == null) {
                LOG.warn("Forgetting the {} {}, whose file was deleted after the backup.", kind, record.f1);
                store.forget(record.f1);
            } else {
                store.adopt(record.f1, successor);
            }
        }
    }

    private void repairCheckpoints(JobID job) throws Exception {
        String kind = ClusterStore.checkpointsOf(job);
        TreeMap<String, RetrievableStateHandle<CompletedCheckpoint>> found = new TreeMap<>();
        for (RetrievableStateHandle<CompletedCheckpoint> file : this.<CompletedCheckpoint>files(kind)) {
            Optional<CompletedCheckpoint> checkpoint = read(file);
            if (checkpoint.isPresent() && hasMetadata(checkpoint.get())) {
                found.put(CheckpointStore.NAMES.checkpointIDToName(checkpoint.get().getCheckpointID()), file);
            }
        }
        if (found.isEmpty()) {
            // Records without files stay, so that the job fails and does not start empty.
            return;
        }
        CompletedCheckpoint newest = found.lastEntry().getValue().retrieveState();
        LOG.info("Slotkeeper was restored. The newest checkpoint of job {} is {}.", job, newest.getExternalPointer());
        HandleStore<CompletedCheckpoint> store = stores.handles(kind);
        store.adopt(found.lastKey(), found.lastEntry().getValue());
        for (String name : store.getAllHandles()) {
            if (!found.containsKey(name)) {
                store.forget(name);
            }
        }
        CheckpointCounter counter = stores.checkpointCounter(job);
        counter.setCount(Math.max(counter.get(), highestId(newest) + 1));
    }

    /** Includes checkpoints that did not complete, because Flink does not write into a used folder. */
    private static long highestId(CompletedCheckpoint newest) throws IOException {
        long highest = newest.getCheckpointID();
        for (FileStatus entry : list(new Path(newest.getExternalPointer()).getParent())) {
            String name = entry.getPath().getName();
            if (name.matches("chk-\\d{1,18}")) {
                highest = Math.max(highest, Long.parseLong(name.substring("chk-".length())));
            }
        }
        return highest;
    }

    /** The files of a store, oldest first. */
    private <T extends Serializable> List<RetrievableStateHandle<T>> files(String kind) throws IOException {
        return list(folder).stream()
                .filter(file -> file.getPath().getName().startsWith(kind + "."))
                .sorted(Comparator.comparingLong(FileStatus::getModificationTime))
                .map(file -> new RetrievableStreamStateHandle<T>(file.getPath(), file.getLen()))
                .collect(Collectors.toList());
    }

    public static List<FileStatus> list(Path path) throws IOException {
        // A checkpoint in the JobManager's memory has no folder.
        if (path == null || !path.getFileSystem().exists(path)) {
            return List.of();
        }
        return List.of(path.getFileSystem().listStatus(path));
    }

    private static <T extends Serializable> Optional<T> read(RetrievableStateHandle<T> file) throws Exception {
        try {
            return Optional.of(file.retrieveState());
        } catch (FileNotFoundException | EOFException deletedOrHalfWritten) {
            return Optional.empty();
        }
    }

    private static boolean hasMetadata(CompletedCheckpoint checkpoint) throws IOException {
        try {
            checkpoint.getMetadataHandle().openInputStream().close();
            return true;
        } catch (FileNotFoundException deleted) {
            return false;
        }
    }
}
