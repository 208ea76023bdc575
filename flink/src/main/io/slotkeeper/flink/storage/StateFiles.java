package io.slotkeeper.flink.storage;

import io.slotkeeper.flink.ha.Repair;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;
import org.apache.flink.core.fs.EntropyInjector;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;

/** Reads and deletes checkpoints and savepoints. The controller calls these through {@link Storage}. */
public final class StateFiles {
    private static final String METADATA = "_metadata";
    private static final int CHUNK_BYTES = 1 << 16;
    /** More than the name of a folder has. */
    private static final int OVERLAP_CHARS = 256;

    private StateFiles() {}

    /** A restore point is named by its folder or by this file. */
    public static Path metadataOf(String location) {
        Path path = new Path(location);
        return path.getName().equals(METADATA) ? path : new Path(path, METADATA);
    }

    /** Flink's pointer to a checkpoint in the JobManager's memory is a text in angle brackets. */
    public static boolean isFile(String location) {
        return !location.startsWith("<");
    }

    /** Flink adds the scheme and the authority to a path. */
    public static boolean isSamePoint(String first, String second) {
        return metadataOf(first).getPath().equals(metadataOf(second).getPath());
    }

    /** Whether a job can start from the path. */
    public static boolean isRestorePoint(String location) throws IOException {
        Path file = metadataOf(location);
        return file.getFileSystem().exists(file);
    }

    public static Duration ageOf(String location) throws IOException {
        Path file = metadataOf(location);
        long writtenAt = file.getFileSystem().getFileStatus(file).getModificationTime();
        return Duration.ofMillis(System.currentTimeMillis() - writtenAt);
    }

    /** The start of a file, as UTF-8. */
    public static String textOf(String location, int bytesMax) throws IOException {
        Path file = new Path(location);
        try (InputStream in = file.getFileSystem().open(file)) {
            return new String(in.readNBytes(bytesMax), StandardCharsets.UTF_8);
        }
    }

    /** The completed savepoint in a folder. */
    public static Optional<String> savepointIn(String folder) throws IOException {
        for (FileStatus entry : Repair.list(withoutEntropy(folder))) {
            if (isRestorePoint(entry.getPath().toString())) {
                return Optional.of(entry.getPath().toString());
            }
        }
        return Optional.empty();
    }

    /** Takes the folders of a restore point's own run out of the set. It reads nothing. */
    public static void removeEnclosing(Set<String> folders, String location) {
        folders.removeIf(folder -> location.contains(new Path(folder).getName()));
    }

    /**
     * Takes the folders that a restore point is in or refers to out of the set. Returns false if it is
     * missing.
     *
     * <p>The name of each folder is unique, and the metadata holds the paths of other folders' files as text.
     * A search for the names needs little memory, and works for every backend, Flink version and spelling of
     * a path.
     */
    public static boolean removeNeeded(Set<String> folders, String location) throws IOException {
        removeEnclosing(folders, location);
        if (folders.isEmpty() || !isFile(location)) {
            return true;
        }
        if (!isRestorePoint(location)) {
            return false;
        }
        Path file = metadataOf(location);
        try (InputStream in = file.getFileSystem().open(file)) {
            String tail = "";
            byte[] chunk = in.readNBytes(CHUNK_BYTES);
            while (chunk.length > 0) {
                String text = tail + new String(chunk, StandardCharsets.ISO_8859_1);
                folders.removeIf(folder -> text.contains(new Path(folder).getName()));
                tail = text.substring(Math.max(0, text.length() - OVERLAP_CHARS));
                chunk = in.readNBytes(CHUNK_BYTES);
            }
        }
        return true;
    }

    /** Writes, lists and deletes a file in the folder. */
    public static void probe(String folder) throws IOException {
        Path own = new Path(withoutEntropy(folder), "access-check-" + UUID.randomUUID());
        Path file = new Path(own, "empty");
        own.getFileSystem().create(file, FileSystem.WriteMode.OVERWRITE).close();
        boolean isFolder = own.getFileSystem().getFileStatus(own).isDir();
        Repair.list(own);
        deleteTree(isFolder ? own : file);

        // Presto's plug-in does so on SeaweedFS. Checkpoints then succeed, and the first upgrade fails.
        if (!isFolder) {
            throw new IOException("the file system takes a folder for a file, so no job could restore from it; "
                    + "for S3, use flink-s3-fs-hadoop and s3a://");
        }
    }

    /**
     * With entropy injection, each data file is below a random name that stands in place of the marker.
     * Returns the folder's path for each such name, whether or not that path exists.
     */
    public static List<String> entropyVariants(String folder) throws IOException {
        Path path = new Path(folder);
        Path top = path;
        while (top.getParent() != null && !withoutEntropy(top.toString()).equals(top)) {
            top = top.getParent();
        }
        if (top.equals(path)) {
            return List.of();
        }

        String below = path.getPath().substring(top.getPath().length()).replaceFirst("^/?[^/]+", "");
        return subfolders(top.toString()).stream().map(random -> random + below).collect(Collectors.toList());
    }

    /** A missing folder has none: a running job deletes its files at any time. */
    public static List<String> subfolders(String folder) throws IOException {
        try {
            return Repair.list(new Path(folder)).stream()
                    .filter(FileStatus::isDir)
                    .map(entry -> entry.getPath().toString())
                    .collect(Collectors.toList());
        } catch (FileNotFoundException deleted) {
            return List.of();
        }
    }

    /** Leaves the folder's {@link #entropyVariants}. */
    public static void delete(String folder) throws IOException {
        deleteTree(withoutEntropy(folder));
    }

    /** Where Flink writes the metadata. */
    private static Path withoutEntropy(String folder) throws IOException {
        Path path = new Path(folder);
        return EntropyInjector.removeEntropyMarkerIfPresent(path.getFileSystem(), path);
    }

    private static void deleteTree(Path path) throws IOException {
        if (!path.getFileSystem().delete(path, true) && path.getFileSystem().exists(path)) {
            throw new IOException(path + " cannot be deleted");
        }
    }
}
