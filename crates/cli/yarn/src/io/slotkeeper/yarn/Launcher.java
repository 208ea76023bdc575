package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.client.api.NMClient;
import org.apache.hadoop.yarn.exceptions.ResourceNotFoundException;
import org.apache.hadoop.yarn.exceptions.YarnException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Starts and stops workers, and records each start on HDFS before it takes effect.
 *
 * <p>A stop during a start can leave a record. The next attempt lists that worker, and the servers stop it as an orphan.
 */
final class Launcher {
    private static final Logger LOG = LoggerFactory.getLogger(Launcher.class);
    private static final long DEFAULT_MEMORY_MIB = 1024;

    private final Executor threads = Executors.newFixedThreadPool(8);
    private final Configuration configuration;
    private final Settings settings;
    private final Folder folder;
    private final Workers workers;

    Launcher(Configuration configuration, Settings settings, Folder folder, Workers workers) {
        this.configuration = configuration;
        this.settings = settings;
        this.folder = folder;
        this.workers = workers;
    }

    void start(String key, JsonNode specification) throws IOException, InterruptedException {
        Resource size = sizeOf(specification);
        Script script = new Script();
        settings.env.forEach(script::export);
        JsonNode env = specification.path("env");
        env.fieldNames().forEachRemaining(name -> script.export(name, env.get(name).asText()));
        script.export("CONTAINER_MEMORY_MIB", Long.toString(size.getMemorySize()));
        script.append(settings.workerScript);

        folder.recordWorker(key);
        workers.add(new Worker(key, size, script));
    }

    private static Resource sizeOf(JsonNode specification) {
        long memoryMib = (long) Math.ceil(specification.path("memory_bytes").asDouble() / (1 << 20));
        int cores = (int) Math.ceil(specification.path("cpu_millis").asDouble() / 1000);
        Resource size = Resource.newInstance(memoryMib == 0 ? DEFAULT_MEMORY_MIB : memoryMib, Math.max(1, cores));

        int gpus = specification.path("devices").path("gpu").size();
        if (gpus > 0) {
            setAmount(size, "yarn.io/gpu", gpus);
        }
        JsonNode extended = specification.path("extended_resources");
        extended.fieldNames().forEachRemaining(name -> setAmount(size, name, extended.get(name).asLong()));
        return size;
    }

    private static void setAmount(Resource size, String name, long amount) {
        try {
            size.setResourceValue(name, amount);
        } catch (ResourceNotFoundException error) {
            // Hadoop's message asks for a bug report.
            throw new IllegalArgumentException("YARN has no resource `" + name + "` in resource-types.xml", error);
        }
    }

    void stop(String key) throws IOException, InterruptedException {
        workers.remove(key);
        folder.forgetWorker(key);
    }

    /** Returns at once, so that a slow node holds up no heartbeat. */
    void launch(Worker worker, Container container) {
        Script script = worker.script;
        worker.script = null;

        threads.execute(() -> {
            // A shared client would remember every container that it has started.
            try (NMClient node = NMClient.createNMClient()) {
                node.cleanupRunningContainersOnStop(false);
                node.init(configuration);
                node.start();

                folder.recordContainer(worker);
                node.startContainer(container, script.toContext(configuration, folder.shippedFiles(), folder.newTokens()));
                LOG.info("{} starts in {}, and its log is at {}", worker.key, container.getId(), worker.logAddress);
            } catch (IOException | YarnException | InterruptedException | RuntimeException error) {
                workers.fail(worker, "it did not start on " + container.getNodeId() + ": " + Refusal.describe(error));
            }
        });
    }
}
