package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.Priority;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.ResourceRequest;

/** One worker, which never gets a second container. Only {@link Workers} changes its state. */
final class Worker {
    private static final AtomicLong LAST_REQUEST_ID = new AtomicLong();

    /** The cluster's mark, a dot and the worker's id. */
    final String key;
    /** Matches a container to this worker. Its size would not, because YARN rounds that. */
    final long requestId = LAST_REQUEST_ID.incrementAndGet();
    final long orderedAtMillis = nowMillis();
    final Resource size;
    /** The launch drops it, because it holds a token and can be large. */
    Script script;

    boolean isRequested;
    ContainerId container;
    String waitCause;
    long explainedAtMillis;
    String failure;
    Long preemptedAtMillis;

    /** A worker of an earlier attempt has neither a size nor a script. */
    Worker(String key, Resource size, Script script) {
        this.key = key;
        this.size = size;
        this.script = script;
    }

    static long nowMillis() {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
    }

    boolean isWaiting() {
        return container == null && failure == null;
    }

    ResourceRequest request() {
        return request(size, 1);
    }

    /** YARN also checks the size of a request for no container, and its maximum may have fallen. */
    ResourceRequest cancellation() {
        return request(Resource.newInstance(1, 1), 0);
    }

    private ResourceRequest request(Resource capability, int count) {
        ResourceRequest request =
                ResourceRequest.newInstance(Priority.newInstance(1), ResourceRequest.ANY, capability, count);
        request.setAllocationRequestId(requestId);
        return request;
    }

    ObjectNode toListed() {
        ObjectNode listed = Settings.JSON.createObjectNode();
        if (failure != null) {
            return listed.put("state", "failed").put("cause", failure);
        }
        if (preemptedAtMillis != null) {
            listed.put("notice_ms", Math.max(0, preemptedAtMillis - nowMillis()));
        }
        return waitCause == null ? listed.put("state", "alive") : listed.put("state", "blocked").put("cause", waitCause);
    }
}
