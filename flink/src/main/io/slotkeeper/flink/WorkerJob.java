package io.slotkeeper.flink;

import java.io.IOException;
import java.math.RoundingMode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Consumer;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ConfigurationUtils;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * The Slotkeeper job {@code flink.NAME.taskmanagers}, as the leader of one term uses it. All calls block.
 *
 * <p>The term is the job's master id, so Slotkeeper refuses the requests and releases of an earlier leader. The job has
 * a lease, so its TaskManagers are released when the cluster has no JobManager any more.
 */
final class WorkerJob {
    /** How long one request for a TaskManager waits in Slotkeeper's queue before it is repeated. */
    private static final Duration WAIT = Duration.ofSeconds(20);
    private static final int DIAGNOSTICS_CHARS_MAX = 4000;

    final Duration lease;

    private final Launch launch;
    private final Configuration configuration;
    private final Api api;
    private final Election election;
    private final long term;
    private final String master;
    private final String id;
    private final String path;

    WorkerJob(Launch launch, long term) {
        this.launch = launch;
        this.term = term;
        configuration = launch.configuration;
        lease = Options.lease(configuration, Options.WORKER_LEASE);
        api = new Api(configuration);
        election = new Election(configuration);
        master = "term-" + term;
        id = Options.qualifiedName(configuration) + ".taskmanagers";
        path = "/v1/jobs/" + id;
    }

    /** Creates the job or takes it over, with its allocations. */
    void claim() throws ApiException {
        // Putting a job is not fenced. This write fails first if the term is over.
        election.putJson(term, "cluster", Map.of(
                "id", configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID),
                "mode", launch.role.word(),
                "reports_status", true,
                "version", configuration.get(Options.FLINK_VERSION)));
        api.request("PUT", path)
                .body(Map.of(
                        "queue", configuration.get(Options.QUEUE),
                        "priority", configuration.get(Options.PRIORITY),
                        "job_master_id", master,
                        "lease", Api.text(lease)))
                .send();
    }

    /** Renews the job's lease. Claims the job again if it has expired, or if a delayed earlier leader took it. */
    void heartbeat() throws ApiException {
        try {
            api.request("POST", path + "/heartbeat").body(Map.of("job_master_id", master)).withoutKey().send();
        } catch (ApiException error) {
            if (!error.is("unknown_job", "stale_job_master")) {
                throw error;
            }
            claim();
        }
    }

    /** Returns the allocation of a new TaskManager, or fails with {@code insufficient_resources} after the wait. */
    JsonNode allocate(TaskExecutorProcessSpec spec) throws ApiException {
        Map<String, String> options = new TreeMap<>(launch.options);
        options.putAll(ConfigurationUtils.parseTmResourceDynamicConfigs(
                TaskExecutorProcessUtils.generateDynamicConfigsStr(spec)));
        List<String> arguments = new ArrayList<>(List.of(Launch.Role.TASKMANAGER.word()));
        options.forEach((key, value) -> arguments.add(key + "=" + value));
        Map<String, Object> body = Map.of(
                "slots", 1,
                "profile", profile(spec),
                "constraints", constraints(),
                "exclusive", configuration.get(Options.EXCLUSIVE),
                "launch", Map.of("launcher", configuration.get(Options.LAUNCHER), "args", arguments),
                "wait", Api.text(WAIT),
                "job_master_id", master);
        Map<String, Object> kept = new HashMap<>(body);
        kept.put("on_disconnect", Map.of("keep_for", Api.text(Options.keepFor(configuration)), "replace", true));
        try {
            return allocate(kept);
        } catch (ApiException error) {
            // Servers below feature level 3 refuse the member. Any other fault recurs in the second try.
            if (!error.is("upgrade_not_finalized", "invalid_request")) {
                throw error;
            }
            return allocate(body);
        }
    }

    private JsonNode allocate(Map<String, Object> body) throws ApiException {
        return api.request("POST", path + "/allocations").body(body).waiting(WAIT).send().path("allocations").path(0);
    }

    /** The whole process counts as heap, so that an agent offers its memory as one amount. */
    private static Map<String, Object> profile(TaskExecutorProcessSpec spec) {
        Map<String, Long> extended = new HashMap<>();
        spec.getExtendedResources().forEach((name, resource) -> extended.put(name, resource.getValue().longValue()));
        return Map.of(
                "cpu_cores", spec.getCpuCores().getValue().setScale(3, RoundingMode.CEILING).doubleValue(),
                "task_heap_memory", spec.getTotalProcessMemorySize().getBytes(),
                "extended_resources", extended);
    }

    private List<Map<String, Object>> constraints() {
        Map<String, String> labels = new TreeMap<>(configuration.get(Options.LABELS));
        labels.put("flink.version", configuration.get(Options.FLINK_VERSION));
        List<Map<String, Object>> constraints = new ArrayList<>();
        labels.forEach((label, value) -> constraints.add(Map.of("label", label, "op", "=", "values", List.of(value))));
        return constraints;
    }

    void release(String allocationId) throws ApiException {
        api.request("POST", path + "/release?job_master_id=" + master)
                .body(Map.of("allocation_ids", List.of(allocationId)))
                .send();
    }

    Api.Listing allocations() throws ApiException {
        return api.request("GET", path + "/allocations?limit=1000").list();
    }

    /** Reports the id of each allocation that ends after a revision, for about the given duration. */
    void followEnds(long revision, Duration duration, Consumer<String> consumer) throws IOException {
        String query = "?kind=allocation_ended&job=" + id + "&after=" + revision;
        api.follow("/v1/events" + query, duration, event -> {
            if (event.hasNonNull("allocation_id")) {
                consumer.accept(event.get("allocation_id").asText());
            }
        });
    }

    /** Says why an allocation ended, for Flink's log and exception history. */
    String describeEnd(String allocationId) {
        String text = "The Slotkeeper allocation " + allocationId + " ended";
        try {
            JsonNode ended = api.request("GET", "/v1/allocations/" + allocationId).within(Threads.RETRY_DELAY).send();
            String reason = ended.path(ended.hasNonNull("cause") ? "cause" : "reason").asText();
            return text + " on " + ended.path("task_manager_id").asText() + ": " + reason + " "
                    + (ended.hasNonNull("exit") ? ended.get("exit") : ended.path("reason_detail").asText(""));
        } catch (ApiException error) {
            return text + ".";
        }
    }

    /** Records the cluster's result, and ends both of its jobs. Slotkeeper then stops this process too. */
    void endCluster(String status, String diagnostics) throws ApiException {
        String text = diagnostics == null ? "" : diagnostics;
        election.putJson(term, "result", Map.of(
                "status", status, "diagnostics", text.substring(0, Math.min(text.length(), DIAGNOSTICS_CHARS_MAX))));
        try {
            api.request("DELETE", path + "?job_master_id=" + master).send();
        } catch (ApiException error) {
            // A cluster can end before its job was claimed. An earlier leader's job ends with its lease.
            if (!error.is("unknown_job", "stale_job_master")) {
                throw error;
            }
        }
        api.request("DELETE", "/v1/jobs/" + Options.qualifiedName(configuration) + ".jobmanagers").send();
    }
}
