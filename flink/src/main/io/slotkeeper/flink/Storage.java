package io.slotkeeper.flink;

import java.io.IOException;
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

    /** Whether a job can start from the path, which names a folder or its file of metadata. */
    boolean isRestorePoint(String location) throws IOException {
        Path path = new Path(location);
        return path.getFileSystem().exists(path.getName().equals("_metadata") ? path : new Path(path, "_metadata"));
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
     * Deletes a folder that the controller has named, unless a path in {@code kept} is inside. Returns whether it did.
     *
     * <p>The folder's name is unique. Comparing only that also protects a path that is spelled in another way.
     */
    boolean deleteUnlessKept(String folder, Set<String> kept) throws IOException {
        Path path = new Path(folder);
        if (kept.stream().anyMatch(needed -> needed.contains(path.getName()))) {
            return false;
        }
        return path.getFileSystem().delete(path, true) || !path.getFileSystem().exists(path);
    }
}
