package io.slotkeeper.flink.client;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.WorkerJob;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** A Slotkeeper job of the cluster that has requirements: that of the JobManagers, or that of the controller. */
public final class DeclaredJob {
    public static final String JOBMANAGERS = ".jobmanagers";
    public static final String CONTROLLER = ".controller";

    private final Api api;
    private final String path;

    public DeclaredJob(Configuration configuration, String suffix) {
        api = new Api(configuration);
        path = "/v1/jobs/" + Options.qualifiedName(configuration) + suffix;
    }

    public boolean exists() throws ApiException {
        return api.request("GET", path).sendUnless("unknown_job").path("state").asText().equals("running");
    }

    public boolean hasPriority(int priority) throws ApiException {
        JsonNode job = api.request("GET", path).send();
        return job.path("state").asText().equals("running") && job.path("priority").asInt() == priority;
    }

    public void put(String queue, int priority) throws ApiException {
        api.request("PUT", path).body(Map.of("queue", queue, "priority", priority)).send();
    }

    public void delete() throws ApiException {
        api.request("DELETE", path).sendUnless("unknown_job");
    }

    /** The job's {@code version} and {@code requirements}, with their status. */
    public JsonNode declaration() throws ApiException {
        return api.request("GET", path + "/requirements").sendUnless("unknown_job");
    }

    /** Fails if another caller has declared since {@code read}. */
    public void declare(JsonNode read, List<JsonNode> requirements) throws ApiException {
        api.request("PUT", path + "/requirements")
                .body(Map.of("version", read.path("version").asLong() + 1, "requirements", requirements))
                .send();
    }

    /** The allocations that Slotkeeper is replacing. */
    public Set<String> moving() throws ApiException {
        Set<String> ids = new HashSet<>();
        for (JsonNode requirement : declaration().path("requirements")) {
            requirement.path("moves").forEach(move -> ids.add(WorkerJob.idOf(move)));
        }
        return ids;
    }

    public List<JsonNode> allocations() throws ApiException {
        try {
            return api.request("GET", path + "/allocations?limit=1000").list().items;
        } catch (ApiException error) {
            if (error.is("unknown_job")) {
                return List.of();
            }
            throw error;
        }
    }

    /** The allocation that has ended last, or a missing node. */
    public JsonNode lastEnded() throws ApiException {
        return api.request("GET", path + "/allocations?state=ended&limit=1").sendUnless("unknown_job").path("items").path(0);
    }

    public void release(Set<String> allocationIds) throws ApiException {
        if (!allocationIds.isEmpty()) {
            api.request("POST", path + "/release").body(Map.of("allocation_ids", allocationIds)).send();
        }
    }
}
