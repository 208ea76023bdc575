package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.Tls;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ConfigurationUtils;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.util.EnvironmentInformation;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * The Slotkeeper job {@code flink.NAME.taskmanagers}, as the leader of one term uses it. All calls block.
 *
 * <p>The term is the job's master id, so Slotkeeper refuses the requests and releases of an earlier leader. The job has
 * a lease, so its TaskManagers are released when the cluster has no JobManager any more.
 */
public final class WorkerJob {
    /** For the controller, which acts beside the job's master. */
    public static final LongSupplier NO_TERM = () -> 0;

    /** How long one request for a TaskManager waits in Slotkeeper's queue before it is repeated. */
    private static final Duration WAIT = Duration.ofSeconds(20);
    private static final int DIAGNOSTICS_CHARS_MAX = 4000;
    private static final int STDERR_LINES = 3;
    private static final int SIGKILL = 9;

    public final Placement placement;
    final Duration lease;

    private final Launch launch;
    private final Configuration configuration;
    private final Api api;
    private final Election election;
    private final LongSupplier term;
    private final String id;
    private final String path;
    private final AtomicInteger waits = new AtomicInteger();

    public WorkerJob(Launch launch, LongSupplier term) {
        this.launch = launch;
        this.term = term;
        configuration = launch.configuration;
        lease = Options.lease(configuration, Options.WORKER_LEASE);
        api = new Api(configuration);
        election = new Election(configuration);
        placement = new Placement(configuration);
        id = Options.qualifiedName(configuration) + ".taskmanagers";
        path = "/v1/jobs/" + id;
    }

    /** Creates the job or takes it over, with its allocations. */
    void claim() throws ApiException {
        // Putting a job is not fenced. This write fails first if the term is over.
        election.putJson(term.getAsLong(), "cluster", Map.of(
                "id", configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID),
                "mode", Options.isApplication(configuration) ? "application" : "session",
                "reports_status", true,
                "web_ui_needs_key", Tls.closesRest(configuration),
                "version", configuration.get(Options.FLINK_VERSION, EnvironmentInformation.getVersion())));
        api.request("PUT", path)
                .body(Map.of(
                        "queue", configuration.get(Options.QUEUE),
                        "priority", configuration.get(Options.PRIORITY),
                        "job_master_id", master(),
                        "lease", Api.text(lease)))
                .send();
    }

    /** Renews the job's lease. Claims the job again if it has expired, or if a delayed earlier leader took it. */
    void heartbeat() throws ApiException {
        try {
            api.request("POST", path + "/heartbeat").body(Map.of("job_master_id", master())).withoutKey().send();
        } catch (ApiException error) {
            if (!error.is("unknown_job", "stale_job_master")) {
                throw error;
            }
            claim();
        }
    }

    /** Whether an earlier leader of this Flink cluster id has claimed the job. */
    boolean wasClaimed() throws ApiException {
        String clusterId = configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID);
        return election.read("cluster", JsonNode.class)
                .filter(last -> last.path("id").asText().equals(clusterId)).isPresent();
    }

    /** Returns the allocation of a new TaskManager, or fails with {@code insufficient_resources} after the wait. */
    JsonNode allocate(TaskExecutorProcessSpec spec) throws ApiException {
        return allocate(spec, Map.of(), WAIT);
    }

    /** Like {@code allocate}, for one of {@link Spares}. */
    JsonNode allocateSpare(Duration wait) throws ApiException {
        // Flink's timers refuse a wait of more than 248 days.
        Map<String, String> options = Map.of(Options.SPARE.key(), "true", "taskmanager.registration.timeout", "200 d");
        return allocate(TaskExecutorProcessUtils.processSpecFromConfig(configuration), options, wait);
    }

    private JsonNode allocate(TaskExecutorProcessSpec spec, Map<String, String> further, Duration wait) throws ApiException {
        Map<String, String> options = new TreeMap<>(launch.options);
        options.putAll(further);
        options.putAll(ConfigurationUtils.parseTmResourceDynamicConfigs(
                TaskExecutorProcessUtils.generateDynamicConfigsStr(spec)));
        List<String> arguments = new ArrayList<>(List.of(Launch.Role.TASKMANAGER.word()));
        options.forEach((key, value) -> arguments.add(key + "=" + value));
        List<Map<String, Object>> forms = placement.forms(spec, List.of());
        boolean keepsApart = term != NO_TERM && further.containsKey(Options.SPARE.key());
        Optional<JsonNode> granted =
                placement.hasPreferences() || keepsApart ? allocatePreferred(arguments, spec, keepsApart) : Optional.empty();
        if (granted.isEmpty() && forms.size() > 1) {
            granted = allocateFirst(arguments, forms);
        }
        if (granted.isPresent()) {
            return granted.get();
        }

        // A pool grows only for the form that it offers.
        return allocate(arguments, forms.get(Math.floorMod(waits.getAndIncrement(), forms.size())), wait);
    }

    /** One request at a time, because each must see where the others were placed. */
    private synchronized Optional<JsonNode> allocatePreferred(
            List<String> arguments, TaskExecutorProcessSpec spec, boolean keepsApart) throws ApiException {
        List<JsonNode> held = keepsApart || configuration.contains(Options.SPREAD) ? allocationsIfAny() : List.of();
        List<String> agents = held.stream().filter(this::isOwn).map(WorkerJob::agentOf).collect(Collectors.toList());

        List<Map<String, Object>> forms = new ArrayList<>();
        placement.preferences(agents, held.size()).forEach(further -> forms.addAll(placement.forms(spec, further)));
        return allocateFirst(arguments, forms);
    }

    /** Takes the first form for which there is room now. */
    private Optional<JsonNode> allocateFirst(List<String> arguments, List<Map<String, Object>> forms) throws ApiException {
        for (Map<String, Object> form : forms) {
            try {
                return Optional.of(allocate(arguments, form, Duration.ZERO));
            } catch (ApiException error) {
                if (!error.is("insufficient_resources")) {
                    throw error;
                }
            }
        }
        return Optional.empty();
    }

    private JsonNode allocate(List<String> arguments, Map<String, Object> form, Duration wait) throws ApiException {
        Optional<String> files = configuration.getOptional(Options.PRIVATE_DIR);
        Map<String, String> variables = new HashMap<>();
        files.ifPresent(dir -> variables.put("SLOTKEEPER_FLINK_FILES", "1"));
        if (configuration.get(Options.TLS)) {
            variables.put(Tls.VARIABLE, "1");
        }

        Map<String, Object> body = new HashMap<>(Map.of(
                "slots", 1,
                "exclusive", configuration.get(Options.EXCLUSIVE),
                "launch", Map.of("launcher", configuration.get(Options.LAUNCHER), "args", arguments, "env", variables),
                "on_disconnect", Map.of("keep_for", Api.text(Options.keepFor(configuration)), "replace", true),
                "wait", Api.text(wait)));
        files.ifPresent(dir -> body.put("dir_id", dir));
        configuration.getOptional(Options.IMAGE).ifPresent(image -> body.put("image", image));
        body.putAll(form);
        body.put("job_master_id", master());
        return api.request("POST", path + "/allocations").body(body).waiting(wait).send().path("allocations").path(0);
    }

    public void release(Set<String> allocationIds) throws ApiException {
        if (!allocationIds.isEmpty()) {
            api.request("POST", path + "/release" + asMaster()).body(Map.of("allocation_ids", allocationIds)).send();
        }
    }

    public JsonNode explanation() throws ApiException {
        return api.request("GET", path + "/explain").sendUnless("unknown_job");
    }

    void delete() throws ApiException {
        api.request("DELETE", path + asMaster()).sendUnless("unknown_job");
    }

    private String asMaster() {
        return term == NO_TERM ? "" : "?job_master_id=" + master();
    }

    private String master() {
        return term == NO_TERM ? null : "term-" + term.getAsLong();
    }

    public static String agentOf(JsonNode allocation) {
        return allocation.path("task_manager_id").asText();
    }

    public static boolean hasStartedAsSpare(JsonNode allocation) {
        return hasOption(allocation, Options.SPARE.key() + "=true");
    }

    public static String idOf(JsonNode allocation) {
        return allocation.path("allocation_id").asText();
    }

    /** Whether an allocation or a requirement launches its process with this {@code KEY=VALUE}. */
    public static boolean hasOption(JsonNode launched, String option) {
        for (JsonNode argument : launched.path("launch").path("args")) {
            if (argument.asText().equals(option)) {
                return true;
            }
        }
        return false;
    }

    /** During an upgrade, the jobs also hold the processes of another Flink cluster id. */
    public boolean isOwn(JsonNode launched) {
        boolean isManaged = configuration.get(Options.MANAGED) || hasOption(launched, Options.MANAGED.key() + "=true");
        return !isManaged
                || hasOption(launched, Launch.CLUSTER_ID + configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID));
    }

    /** The job exists only once a JobManager has led. */
    public List<JsonNode> allocationsIfAny() throws ApiException {
        try {
            return allocations().items;
        } catch (ApiException error) {
            if (error.is("unknown_job")) {
                return List.of();
            }
            throw error;
        }
    }

    /** A missing node if the servers have forgotten the allocation. */
    public JsonNode allocation(String allocationId, Duration timeLimit) throws ApiException {
        return api.request("GET", "/v1/allocations/" + allocationId).within(timeLimit).sendUnless("unknown_allocation");
    }

    /** Says why a process of the cluster has failed by itself. Empty if it was stopped, killed or lost. */
    public static Optional<String> failureOf(JsonNode ended) {
        JsonNode exit = ended.path("exit");
        boolean wasKilled = exit.path("signal").asInt() == SIGKILL && !exit.path("out_of_memory").asBoolean();
        // An exit with an error has the reason `start_failed` too.
        if (!ended.path("reason").asText().matches("start_failed|slot_stuck") || wasKilled) {
            return Optional.empty();
        }
        List<String> lines = exit.path("stderr_tail").asText().lines()
                .filter(line -> !line.isBlank() && !line.matches("(WARNING: |\\s|SLF4J|Picked up ).*"))
                .collect(Collectors.toList());
        String said = String.join(" ", lines.subList(Math.max(0, lines.size() - STDERR_LINES), lines.size()));
        return Optional.of(JobReport.rootCause(said.isEmpty() ? ended.path("reason_detail").asText() : said)
                + " (on " + agentOf(ended) + "; see `slotkeeper logs " + idOf(ended) + "`)");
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

    /** Says why an allocation ended, for Flink's log and exception history. Later requests avoid a failure's agent. */
    String examineEnd(String allocationId) {
        String text = "The Slotkeeper allocation " + allocationId + " ended";
        try {
            JsonNode ended = allocation(allocationId, Threads.RETRY_DELAY);
            Optional<String> failure = failureOf(ended);
            failure.ifPresent(cause -> placement.suspect(agentOf(ended)));

            String reason = ended.path(ended.hasNonNull("cause") ? "cause" : "reason").asText();
            return text + " on " + agentOf(ended) + ": " + reason
                    + (ended.hasNonNull("reason_detail") ? ", " + ended.get("reason_detail").asText() : "")
                    + (ended.hasNonNull("exit") && failure.isPresent() ? ": " + failure.get() : "");
        } catch (ApiException error) {
            return text + ".";
        }
    }

    /** Records the cluster's result, and ends both of its jobs. Slotkeeper then stops this process too. */
    void endCluster(String status, String diagnostics) throws ApiException {
        String text = diagnostics == null ? "" : diagnostics;
        election.putJson(term.getAsLong(), "result", Map.of(
                "status", status, "diagnostics", text.substring(0, Math.min(text.length(), DIAGNOSTICS_CHARS_MAX))));
        if (configuration.get(Options.MANAGED)) {
            // The controller decides what follows.
            return;
        }
        try {
            delete();
        } catch (ApiException error) {
            // A cluster can end before its job was claimed. An earlier leader's job ends with its lease.
            if (!error.is("stale_job_master")) {
                throw error;
            }
        }
        new DeclaredJob(configuration, DeclaredJob.JOBMANAGERS).delete();
    }
}
