package io.slotkeeper.flink.warmup;

import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Program;
import java.io.IOException;
import java.util.Objects;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobServer;
import org.apache.flink.runtime.entrypoint.ClusterEntrypoint;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** What a standby JobManager does ahead: it loads the leader's classes, fetches the job's jars, and uses the storage. */
public final class WarmJobManager {
    private static final Logger LOG = LoggerFactory.getLogger(WarmJobManager.class);
    private static final String ROLE = "jobmanager";
    /** A process has one, and Flink gives the HA services no way to it. */
    private static volatile ClusterEntrypoint entrypoint;

    private WarmJobManager() {}

    public static void run(ClusterEntrypoint own) {
        entrypoint = own;
        ClusterEntrypoint.runClusterEntrypoint(own);
    }

    /** Does not block. */
    public static void lead(Configuration configuration) {
        new ClassList(configuration, ROLE).saveLater();
    }

    /** Returns when Flink's usual classes are loaded. The rest needs a running job, and goes on in the background. */
    public static void standBy(Configuration configuration) {
        Preload.packages(Preload.JOBMANAGER);
        Preload.exitQuicklyWhileIdle(configuration);
        Threads.create("warm-up", () -> {
            ClassLoader loader = Objects.requireNonNullElse(Program.userCode(), WarmJobManager.class.getClassLoader());
            new ClassList(configuration, ROLE).loadOnceListed(loader);
            if (!Preload.isStopped()) {
                useStorage(configuration);
            }
        }).start();
    }

    private static void useStorage(Configuration configuration) {
        try {
            Preload.storage(configuration);
            Optional<JobCode> code = JobCode.read(configuration);
            if (code.isPresent()) {
                code.get().fetch((BlobServer) Preload.field(ClusterEntrypoint.class, "blobServer").get(entrypoint));
            }
        } catch (IOException | ReflectiveOperationException | RuntimeException | LinkageError error) {
            LOG.info("Could not warm up in full: {}", error.toString());
        }
    }
}
