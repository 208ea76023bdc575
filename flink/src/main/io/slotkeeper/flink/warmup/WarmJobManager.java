package io.slotkeeper.flink.warmup;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Threads;
import java.io.IOException;
import java.util.Map;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobServer;
import org.apache.flink.runtime.dispatcher.Dispatcher;
import org.apache.flink.runtime.entrypoint.ClusterEntrypoint;
import org.apache.flink.runtime.jobmaster.JobManagerSharedServices;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** What a standby JobManager does ahead: it loads the leader's classes, fetches the job's jars, and uses the storage. */
public final class WarmJobManager {
    private static final Logger LOG = LoggerFactory.getLogger(WarmJobManager.class);
    private static final String ROLE = "jobmanager";
    /** A process has one, and Flink gives the HA services no way to it. */
    private static volatile ClusterEntrypoint entrypoint;
    private static volatile JobLoaders loaders;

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
        loaders = new JobLoaders(configuration, entrypoint, () -> {});
        Threads.create("warm-up", () -> Preload.repeatUntil(() -> warmUp(configuration))).start();
    }

    /** Returns false while there is no job. */
    private static boolean warmUp(Configuration configuration) {
        try {
            Optional<JobCode> code = JobCode.read(configuration);
            if (code.isEmpty()) {
                return false;
            }

            Preload.storage(configuration);
            BlobServer blobs = (BlobServer) Preload.field(ClusterEntrypoint.class, "blobServer").get(entrypoint);
            new ClassList(configuration, ROLE).loadOnceListed(loaders.prepare(code.get().fetch(blobs)));
        } catch (ApiException error) {
            LOG.debug("Could not ask for the job.", error);
            return false;
        } catch (IOException | ReflectiveOperationException | RuntimeException | LinkageError error) {
            LOG.info("Could not warm up in full: {}", error.toString());
        }
        return true;
    }

    /** The dispatcher is about to create a job's class loader. */
    public static void beforeJob() {
        if (loaders != null && loaders.hasPrepared()) {
            loaders.installIn(WarmJobManager::librariesOfDispatcher);
        }
    }

    private static Object librariesOfDispatcher() throws ReflectiveOperationException {
        Object rpc = Preload.field(ClusterEntrypoint.class, "commonRpcService").get(entrypoint);
        Object dispatcher;
        synchronized (Preload.field(rpc.getClass(), "lock").get(rpc)) {
            Map<?, ?> endpoints = (Map<?, ?>) Preload.field(rpc.getClass(), "actors").get(rpc);
            dispatcher = endpoints.values().stream().filter(Dispatcher.class::isInstance).findAny().orElseThrow();
        }

        Object services = Preload.field(Dispatcher.class, "jobManagerSharedServices").get(dispatcher);
        return ((JobManagerSharedServices) services).getLibraryCacheManager();
    }
}
