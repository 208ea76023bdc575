package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Requests TaskManagers ahead of their use. A spare starts its JVM, and registers once {@link Inbox} admits it. */
public final class Spares {
    private static final Logger LOG = LoggerFactory.getLogger(Spares.class);
    private static final Duration WAIT = Duration.ofSeconds(5);
    private static final int REQUESTS_MAX = 256;

    private final WorkerJob job;
    private final Consumer<JsonNode> onGranted;
    private final AtomicInteger waiting = new AtomicInteger();

    public Spares(WorkerJob job, Consumer<JsonNode> onGranted) {
        this.job = job;
        this.onGranted = onGranted;
    }

    /** The requests without an answer. Read it before counting the grants, so that no spare is requested twice. */
    public int waiting() {
        return waiting.get();
    }

    /** Does not block. A request that gets no room ends after some seconds. */
    public void request(int count) {
        for (int index = 0; index < count && waiting.get() < REQUESTS_MAX; index++) {
            waiting.incrementAndGet();
            Threads.create("spare-request", this::requestOne).start();
        }
    }

    private void requestOne() {
        try {
            onGranted.accept(job.allocateSpare(WAIT));
        } catch (ApiException | RuntimeException error) {
            LOG.info("No spare TaskManager yet: {}", error.getMessage());
            Threads.pause(Threads.RETRY_DELAY);
        } finally {
            waiting.decrementAndGet();
        }
    }
}
