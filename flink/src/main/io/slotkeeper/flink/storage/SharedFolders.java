package io.slotkeeper.flink.storage;

import io.slotkeeper.flink.launch.Options;
import java.io.IOException;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.slf4j.LoggerFactory;

/**
 * The folders in which the clusters of all owners keep a folder each.
 *
 * <p>Flink would create them with the first owner's umask, and so close them to all other owners.
 */
public final class SharedFolders {
    private static final String MODE = "unix:mode";
    private static final int PERMISSIONS = 07777;
    private static final int WRITABLE_BY_OTHERS = 022;
    /** Keeps users from removing each other's entries. */
    private static final int STICKY = 01000;

    private SharedFolders() {}

    public static String checkpoints(Configuration configuration) {
        String folder = configuration.get(CheckpointingOptions.CHECKPOINTS_DIRECTORY);
        // Each run of `flink apply` has a folder of its own there.
        return configuration.get(Options.MANAGED) ? folder.substring(0, folder.lastIndexOf('/')) : folder;
    }

    public static String savepoints(Configuration configuration) {
        return configuration.get(CheckpointingOptions.SAVEPOINT_DIRECTORY, storage(configuration) + "/savepoints");
    }

    /** Flink's default folder for the results of jobs, or of applications. */
    public static String results(Configuration configuration, String kind) {
        return storage(configuration) + "/" + kind + "-result-store";
    }

    private static String storage(Configuration configuration) {
        return configuration.get(HighAvailabilityOptions.HA_STORAGE_PATH);
    }

    /** The shared folders that are on a mounted file system. */
    public static List<String> localPaths(Configuration configuration) {
        return Stream.of(checkpoints(configuration), savepoints(configuration), results(configuration, "job"),
                        results(configuration, "application"))
                .filter(location -> Storage.isLocal(configuration, location))
                .map(location -> new org.apache.flink.core.fs.Path(location).getPath())
                .collect(Collectors.toList());
    }

    /** Flink may never use the folder, and reports the fault itself if it does. */
    public static void create(String path) {
        try {
            createLikeParent(Path.of(path).toAbsolutePath());
        } catch (IOException error) {
            LoggerFactory.getLogger(SharedFolders.class).warn("Could not create {}: {}", path, error.toString());
        }
    }

    /** A user who may create files beside a new folder may also create them inside. */
    private static void createLikeParent(Path folder) throws IOException {
        if (Files.exists(folder)) {
            return;
        }
        createLikeParent(folder.getParent());

        int mode = (int) Files.getAttribute(folder.getParent(), MODE) & PERMISSIONS;
        try {
            Files.createDirectory(folder);
        } catch (FileAlreadyExistsException createdMeanwhile) {
            return;
        }
        if ((mode & WRITABLE_BY_OTHERS) != 0) {
            Files.setAttribute(folder, MODE, mode | STICKY);
        }
    }
}
