package io.slotkeeper.flink.warmup;

import java.net.URL;
import java.net.URLClassLoader;
import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.runtime.execution.librarycache.BlobLibraryCacheManager;
import org.apache.flink.runtime.execution.librarycache.BlobLibraryCacheManager.ClassLoaderFactory;
import org.apache.flink.runtime.rpc.FatalErrorHandler;
import org.apache.flink.util.FlinkUserCodeClassLoaders;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Creates a job's class loader ahead, and gives it to Flink when the job starts. */
final class JobLoaders implements ClassLoaderFactory {
    private static final Logger LOG = LoggerFactory.getLogger(JobLoaders.class);

    private final ClassLoaderFactory factory;
    private final Runnable onUse;
    /** By class path. A job with other jars gets a new class loader. */
    private final Map<String, URLClassLoader> prepared = new ConcurrentHashMap<>();

    JobLoaders(Configuration configuration, FatalErrorHandler errors, Runnable onUse) {
        this.onUse = onUse;
        factory = BlobLibraryCacheManager.defaultClassLoaderFactory(
                FlinkUserCodeClassLoaders.ResolveOrder.fromString(configuration.get(CoreOptions.CLASSLOADER_RESOLVE_ORDER)),
                CoreOptions.getParentFirstLoaderPatterns(configuration),
                configuration.get(CoreOptions.FAIL_ON_USER_CLASS_LOADING_METASPACE_OOM) ? errors : null,
                configuration.get(CoreOptions.CHECK_LEAKED_CLASSLOADER));
    }

    /** Replaces the factory of a {@link BlobLibraryCacheManager}, to which Flink has no public way. */
    void installIn(Callable<Object> libraries) {
        try {
            Preload.field(BlobLibraryCacheManager.class, "classLoaderFactory").set(libraries.call(), this);
        } catch (Exception error) {
            LOG.warn("This Flink cannot use classes of the job that are loaded ahead: {}", error.toString());
        }
    }

    ClassLoader prepare(URL[] classPath) {
        return prepared.computeIfAbsent(Arrays.toString(classPath), key -> factory.createClassLoader(classPath));
    }

    boolean hasPrepared() {
        return !prepared.isEmpty();
    }

    @Override
    public URLClassLoader createClassLoader(URL[] classPath) {
        onUse.run();

        URLClassLoader loader = prepared.remove(Arrays.toString(classPath));
        prepared.clear();
        LOG.info("The job gets a {} class loader.", loader == null ? "new" : "prepared");
        return loader == null ? factory.createClassLoader(classPath) : loader;
    }
}
