package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ha.Repair;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileStatus;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.fs.Path;
import org.apache.flink.core.plugin.PluginManager;
import org.apache.flink.core.plugin.PluginUtils;

/** The controller's access to checkpoints and savepoints, through Flink's file systems. */
final class Storage {
    private static final String METADATA = "_metadata";
    private static final int CHUNK_BYTES = 1 << 16;
    /** More than the name of a folder has. */
    private static final int OVERLAP_CHARS = 256;

    private final PluginManager plugins;
    private Configuration used;

    Storage(Configuration machine) {
        plugins = PluginUtils.createPluginManagerFromRootFolder(machine);
    }

    /** Uses the endpoints and credentials of a version from now on. */
    Storage as(Configuration configuration) {
        if (configuration != used) {
            FileSystem.initialize(configuration, plugins);
            used = configuration;
        }
        return this;
    }

    /** A restore point is named by its folder or by this file. */
    static Path metadataOf(String location) {
        Path path = new Path(location);
        return path.getName().equals(METADATA) ? path : new Path(path, METADATA);
    }

    /** Flink's pointer to a checkpoint in the JobManager's memory is a text in angle brackets. */
    static boolean isFile(String location) {
        return !location.startsWith("<");
    }

    /** Flink adds the scheme and the authority to a path. */
    static boolean isSamePoint(String first, String second) {
        return metadataOf(first).getPath().equals(metadataOf(second).getPath());
    }

    /** Whether a job can start from the path. */
    boolean isRestorePoint(String location) throws IOException {
        Path file = metadataOf(location);
        return file.getFileSystem().exists(file);
    }

    Duration ageOf(String location) throws IOException {
        Path file = metadataOf(location);
        long writtenAt = file.getFileSystem().getFileStatus(file).getModificationTime();
        return Duration.ofMillis(System.currentTimeMillis() - writtenAt);
    }

    /** The start of a file, as UTF-8. */
    String textOf(String location, int bytesMax) throws IOException {
        Path file = new Path(location);
        try (InputStream in = file.getFileSystem().open(file)) {
            return new String(in.readNBytes(bytesMax), StandardCharsets.UTF_8);
        }
    }

    /** The completed savepoint in a folder. */
    Optional<String> savepointIn(String folder) throws IOException {
        for (FileStatus entry : Repair.list(new Path(folder))) {
            if (isRestorePoint(entry.getPath().toString())) {
                return Optional.of(entry.getPath().toString());
            }
        }
        return Optional.empty();
    }

    /**
     * Takes the folders that a restore point is in or refers to out of the set. Returns false if it is
     * missing.
     *
     * <p>The name of each folder is unique, and the metadata holds the paths of other folders' files as text.
     * A search for the names needs little memory, and works for every backend, Flink version and spelling of
     * a path.
     */
    boolean removeNeeded(Set<String> folders, String location) throws IOException {
        folders.removeIf(folder -> location.contains(new Path(folder).getName()));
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

    /** Returns whether the folder is gone. */
    boolean delete(String folder) throws IOException {
        Path path = new Path(folder);
        return path.getFileSystem().delete(path, true) || !path.getFileSystem().exists(path);
    }
}
