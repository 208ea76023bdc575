package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.hadoop.yarn.api.records.ContainerId;
import org.apache.hadoop.yarn.api.records.NodeId;
import org.apache.hadoop.yarn.api.records.Priority;
import org.apache.hadoop.yarn.api.records.Resource;
import org.apache.hadoop.yarn.api.records.ResourceRequest;

/** One worker, which never gets a second container. Only {@link Workers} changes its state. */
final class Worker {
    private static final AtomicLong LAST_REQUEST_ID = new AtomicLong();
    /** The time in which an agent usually registers. */
    private static final long USUAL_START_MILLIS = 30_000;

    /** The cluster's mark, a dot and the worker's id. */
    final String key;
    /** Matches a container to this worker. Its size would not, because YARN rounds that. */
    long requestId = LAST_REQUEST_ID.incrementAndGet();
    final long orderedAtMillis = nowMillis();
    final Resource size;
    /** The launch drops it, because it holds a token and can be large. */
    Script script;

    boolean isRequested;
    /** YARN serves lower numbers first, and equal numbers in the order of their request ids. */
    int priority = 1;
    /** Null unless the request is with YARN and fits the headroom. */
    Long fitsSinceMillis;
    /** Whether the worker would have room without the workers that have overtaken it. */
    boolean isOwedRoom;
    /** The earlier worker that is owed the room that this worker needs. */
    Worker yieldsTo;

    ContainerId container;
    /** The size as YARN has rounded it. Null for a worker of an earlier attempt. */
    Resource grantedSize;
    long grantedAtMillis = nowMillis();
    NodeId node;
    String logAddress;

    String waitCause;
    long explainedAtMillis;
    String failure;
    /** When YARN will end the container, if it has announced that. */
    Long deadlineMillis;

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

    /** Returns the cancellation. A container that YARN has granted meanwhile does not match the next request's id. */
    ResourceRequest withdrawRequest() {
        // YARN also checks the size of a request for no container, and its maximum may have fallen.
        ResourceRequest cancellation = request(Resource.newInstance(1, 1), 0);
        requestId = LAST_REQUEST_ID.incrementAndGet();
        isRequested = false;
        fitsSinceMillis = null;
        return cancellation;
    }

    private ResourceRequest request(Resource capability, int count) {
        ResourceRequest request =
                ResourceRequest.newInstance(Priority.newInstance(priority), ResourceRequest.ANY, capability, count);
        request.setAllocationRequestId(requestId);
        return request;
    }

    ObjectNode toListed() {
        ObjectNode listed = Settings.JSON.createObjectNode();
        if (failure != null) {
            return listed.put("state", "failed").put("cause", failure);
        }
        if (deadlineMillis != null) {
            listed.put("notice_ms", Math.max(0, deadlineMillis - nowMillis()));
        }

        String cause = waitCause;
        if (cause == null && container != null && nowMillis() - grantedAtMillis > USUAL_START_MILLIS) {
            // Only the servers know whether the agent has registered. They ignore this cause if it has.
            cause = "its container has started (log: " + logAddress + ")";
        }
        return cause == null ? listed.put("state", "alive") : listed.put("state", "blocked").put("cause", cause);
    }
}
