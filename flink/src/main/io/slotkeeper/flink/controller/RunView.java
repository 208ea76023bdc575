package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.ha.LeaderWatch;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.PrivateFiles;
import io.slotkeeper.flink.launch.Tls;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.resourcemanager.Spares;
import io.slotkeeper.flink.resourcemanager.WorkerJob;
import io.slotkeeper.flink.storage.SharedFolders;
import io.slotkeeper.flink.storage.VersionFolder;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.regex.Matcher;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.SecurityOptions;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesUtils;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;

/** What the controller sees of one run: its configuration, its processes, and the reports of its leader. */
public final class RunView {
    /** The causes of a wait that end by themselves. */
    public static final String ROOM_IS_COMING = "ready|backoff|waiting_for_workers|preempting";
    public static final String ROOM_NEVER_COMES = "never_fits|queue_stopped";

    private static final Duration PATIENCE_MIN = Duration.ofMinutes(1);
    /** Fewer restarts can be a machine's fault. */
    private static final int RESTARTS_MAX = 3;
    /** The servers explain a request only while it waits, and not until it is repeated. */
    private static final Duration BETWEEN_REQUESTS = Duration.ofSeconds(3);

    public final ApplicationState.Run stored;
    public final Specification specification;
    public final Configuration configuration;
    /** The options that the file gives. */
    public final Map<String, String> options;
    final Spares spares;
    final Exits exits;

    private final WorkerJob workers;
    private final DeclaredJob managers;
    private final Election cluster;
    private final Stopwatch steady = new Stopwatch();
    private final Stopwatch sinceShortage = new Stopwatch();
    private JsonNode lastShortage = MissingNode.getInstance();
    private long runningSince;
    private FlinkRest rest;
    /** Also known once the job has stopped. */
    private String jobId;

    RunView(ApplicationState.Run stored, Specification specification) {
        this.stored = stored;
        this.specification = specification;
        Launch launch = specification.launch(stored);
        configuration = launch.configuration;
        options = launch.options;
        workers = new WorkerJob(launch, WorkerJob.NO_TERM);
        managers = new DeclaredJob(configuration, DeclaredJob.JOBMANAGERS);
        cluster = new Election(configuration);
        exits = new Exits(this, workers, managers);
        spares = new Spares(workers, exits::noteGranted);
    }

    Set<String> jobManagers() throws ApiException {
        return own(managers.allocations());
    }

    Set<String> taskManagers() throws ApiException {
        return own(workers.allocationsIfAny());
    }

    private Set<String> own(List<JsonNode> allocations) {
        return allocations.stream().filter(workers::isOwn).map(WorkerJob::idOf).collect(Collectors.toSet());
    }

    void requestSpares(int count) throws ApiException {
        spares.request(count - spares.waiting() - taskManagers().size());
    }

    /** The {@code cause} and {@code detail} of the wait for a JobManager, or else for a TaskManager. */
    JsonNode shortage() throws ApiException {
        for (JsonNode requirement : managers.declaration().path("requirements")) {
            if (workers.isOwn(requirement) && requirement.path("granted").asInt() == 0) {
                return requirement;
            }
        }
        for (JsonNode cause : workers.explanation().path("causes")) {
            lastShortage = cause;
            sinceShortage.reset();
            if (!cause.path("cause").asText().matches(ROOM_NEVER_COMES)) {
                break;
            }
        }
        return sinceShortage.exceeds(BETWEEN_REQUESTS) ? MissingNode.getInstance() : lastShortage;
    }

    /** The current leader's {@link JobReport} of the job that has not ended, or a missing node. */
    public JsonNode job() throws ApiException {
        JsonNode status = cluster.read("status", JsonNode.class).orElse(MissingNode.getInstance());
        if (status.path("term").asLong() == cluster.term()) {
            for (JsonNode job : status.path("jobs")) {
                if (!job.path("state").asText().matches("finished|canceled|failed")) {
                    return job;
                }
            }
        }
        return MissingNode.getInstance();
    }

    /** Whether the program's newest job is a batch job. The records that 0.6.0 has stored say so only in the reports. */
    boolean isBatch() throws ApiException {
        Submission submission = submission();
        return submission.jobId != null ? submission.isBatch : reports().anyMatch(job -> job.has("batch"));
    }

    /** A program usually waits for a job before it submits the next one, and the reports may lag. */
    boolean hasFinishedJob() throws ApiException {
        return submission().followsJob || reports().anyMatch(job -> job.path("state").asText().equals("finished"));
    }

    /** The last reports of all jobs, also those of an earlier leader. */
    private Stream<JsonNode> reports() throws ApiException {
        JsonNode status = cluster.read("status", JsonNode.class).orElse(MissingNode.getInstance());
        return StreamSupport.stream(status.path("jobs").spliterator(), false);
    }

    /** Java reuses a connection only for the client that has opened it, so one client serves each leader. */
    public synchronized FlinkRest rest() throws IOException {
        String address = LeaderWatch.restAddress(cluster).orElseThrow(() -> new IOException("no JobManager leads"));
        if (rest != null && rest.address.equals(address)) {
            return rest;
        }

        Configuration complete = new Configuration(configuration);
        if (SecurityOptions.isRestSSLEnabled(configuration)) {
            new PrivateFiles(VersionFolder.of(configuration, configuration.get(Options.PRIVATE_DIR))).applyTo(complete);
        }
        Tls.applyTo(complete);
        rest = new FlinkRest(complete, address);
        return rest;
    }

    /** Adds names to the operator ids that lack them. The first operator of a chain has the id of its vertex. */
    String withOperatorNames(String text) {
        String named = text;
        try {
            for (JsonNode vertex : rest().get("/jobs/" + jobId()).path("vertices")) {
                String first = JobReport.quoted(vertex.path("name").asText().split(" -> ")[0]);
                String withoutName = "operator " + vertex.path("id").asText() + "(?! `)";
                named = named.replaceAll(withoutName, "$0 " + Matcher.quoteReplacement(first));
            }
            return named;
        } catch (IOException unanswered) {
            return text;
        }
    }

    boolean pollCheckpoint(String trigger) throws IOException {
        return rest().pollCheckpoint(jobId(), trigger);
    }

    Optional<String> pollSavepoint(Savepoints.Entry entry, boolean stopsJob) throws IOException {
        String format = Objects.requireNonNullElse(entry.format, specification.savepointFormat);
        return rest().pollSavepoint(jobId(), entry.id, entry.folder, format, stopsJob);
    }

    /** Flink's account of the last restore. It has no members if the job has restored nothing. */
    JsonNode restored() throws IOException {
        return rest().get("/jobs/" + jobId() + "/checkpoints").path("latest").path("restored");
    }

    /** Without members before the submission. */
    Submission submission() throws ApiException {
        return cluster.read(Submission.KEY, Submission.class).orElseGet(Submission::new);
    }

    /** The state backend that the file or the installation names. */
    String backend() {
        return configuration.get(StateBackendOptions.STATE_BACKEND).toLowerCase(Locale.ROOT);
    }

    /** The format that a version asks for, if the running job can write it. ForSt has only its own. */
    String savepointFormat(Specification wanted) throws ApiException {
        String backend =
                submission().options.getOrDefault(StateBackendOptions.STATE_BACKEND.key(), backend());
        return backend.toLowerCase(Locale.ROOT).contains("forst") ? "native" : wanted.savepointFormat;
    }

    /** How long a request waits for a checkpoint or a savepoint. */
    Duration patience() throws ApiException {
        Duration usual = Duration.ofMillis(3 * job().path("checkpoint_duration_ms").asLong());
        return usual.compareTo(PATIENCE_MIN) > 0 ? usual : PATIENCE_MIN;
    }

    /** {@code waitMs} is a further wait of the controller's own, which does not count against the run. */
    boolean isOverdue(Stopwatch inPhase, long waitMs) {
        return inPhase.exceeds(
                Duration.ofMillis(specification.startTimeoutMs + specification.stableAfterMs + waitMs));
    }

    private String jobId() throws IOException {
        jobId = job().path("id").asText(jobId);
        if (jobId == null) {
            throw new IOException("the job does not run");
        }
        return jobId;
    }

    String savepointDirectory() {
        return configuration.getOptional(CheckpointingOptions.SAVEPOINT_DIRECTORY).orElseGet(() ->
                SharedFolders.savepoints(configuration) + "/" + configuration.get(Options.CLUSTER));
    }

    /** The folders that only this run writes. Those of {@code flink up} may hold files of other jobs. */
    List<String> folders() {
        return stored.isAdopted ? List.of() : List.of(
                configuration.get(CheckpointingOptions.CHECKPOINTS_DIRECTORY),
                HighAvailabilityServicesUtils.getClusterHighAvailableStoragePath(configuration).toString(),
                resultStore("job"),
                resultStore("application"));
    }

    /** Flink's default folder for results of this kind, which Flink never removes. */
    private String resultStore(String kind) {
        return SharedFolders.results(configuration, kind) + "/" + configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID);
    }

    /** Whether all tasks have run without a restart for so long. */
    boolean isSteady(JsonNode job, long ms) {
        long since = job.path("running_since").asLong();
        if (since != runningSince) {
            runningSince = since;
            steady.reset();
        }
        return since != 0 && steady.exceeds(Duration.ofMillis(ms));
    }

    Optional<String> crashLoop(JsonNode job) {
        return Optional.of("the job keeps restarting: " + JobReport.causeOf(job).orElse(""))
                .filter(text -> job.path("restarts").asInt() >= stored.earlierRestarts + RESTARTS_MAX);
    }

    /** Leaves out the spares that Flink does not use. */
    int workingTaskManagers() throws ApiException {
        Predicate<JsonNode> isUnused = new Inbox(configuration).unusedSpares();
        boolean keepsSpares = configuration.get(Options.SPARE_COUNT) > 0;
        return (int) workers.allocationsIfAny().stream()
                .filter(held -> workers.isOwn(held) && !(keepsSpares && isUnused.test(held))).count();
    }
}
