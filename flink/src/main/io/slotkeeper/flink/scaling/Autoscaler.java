package io.slotkeeper.flink.scaling;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.controller.Deployment;
import io.slotkeeper.flink.controller.RunView;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.scaling.Sizing.Choice;
import io.slotkeeper.flink.scaling.Sizing.Settings;
import io.slotkeeper.flink.scaling.Sizing.Vertex;
import java.io.IOException;
import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.flink.configuration.TaskManagerOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Measures a running job, and gives Flink the parallelism that {@link Sizing} chooses.
 *
 * <p>Only measurements are in memory. The next controller measures again, and completes a stored decision.
 */
public final class Autoscaler {
    private static final Logger LOG = LoggerFactory.getLogger(Autoscaler.class);
    private static final String MEASURING = "Measuring the job's load.";
    /** Flink fetches metrics in the background, and only after a request. */
    private static final Duration FETCH_AHEAD = Duration.ofSeconds(5);
    /**
     * A step is undone if the job restarts so often within this time after it. One can be a machine's fault.
     */
    private static final int RESTARTS_MAX = 2;
    private static final Duration STEP_WATCH = Duration.ofMinutes(10);
    /** The failure may have had another cause, so an undone step is not barred for ever. */
    private static final Duration STEP_BAR = Duration.ofHours(6);
    private static final int PLANNED_MAX = 10_000;
    private static final int STATUS_CHARS_MAX = 500;

    private final Deployment deployment;
    private final ScalingRecord record;
    private final Api api;
    private final String workerJob;
    private final Stopwatch sinceReading = new Stopwatch();
    private String written;
    /** The run that has been asked for the size from before an undone step. */
    private RunView undoneRun;
    private RunView measuredRun;
    private long runningSince;
    private JobMetrics reading;
    private Map<String, Choice> choices = Map.of();

    public Autoscaler(Deployment deployment) throws ApiException {
        this.deployment = deployment;
        record = ScalingRecord.read(deployment.election);
        written = record.text();
        api = new Api(deployment.configuration);
        workerJob = Options.qualifiedName(deployment.configuration) + ".taskmanagers";
    }

    public void step(RunView run) throws IOException {
        Settings settings = run.specification.autoscale;
        if (settings == null || !settings.applies()) {
            record.clear();
        }
        try {
            if (settings != null) {
                watch(run, settings);
            } else if (record.status != null) {
                report("The autoscaler is off.");
            }
        } catch (ApiException error) {
            throw error;
        } catch (IOException error) {
            sinceReading.reset();
            report("Cannot measure or rescale the job: " + error.getMessage() + ".");
            throw error;
        }
    }

    /**
     * Undoes the newest step if the job fails after it. A job that has ended gets the size at its next start.
     */
    public void undoIfFailing(RunView run) throws ApiException {
        long now = System.currentTimeMillis();
        if (record.limits != null
                && (record.limits.version != run.stored.version
                        || now - record.limits.at > STEP_BAR.toMillis())) {
            record.limits = null;
        }
        if (record.step == null || !run.stored.id.equals(record.step.run)
                || now - record.step.at > STEP_WATCH.toMillis()) {
            record.step = null;
            return;
        }
        JsonNode job = deployment.cluster.read("status", JsonNode.class)
                .map(status -> status.path("jobs").path(0))
                .orElse(MissingNode.getInstance());
        boolean hasFailed = job.path("state").asText().equals("failed");
        if (hasFailed || job.path("restarts").asInt() >= record.step.restarts + RESTARTS_MAX) {
            record.undo(run.stored.version, JobReport.causeOf(job).orElse("it has ended"), now);
            undoneRun = null;
            report("The last step is undone.");
        }
    }

    private void watch(RunView run, Settings settings) throws IOException {
        JsonNode job = run.job();
        // A job that keeps failing is never measured, and must still get the size from before an undone step.
        if (record.limits != null && run != undoneRun && job.has("id")) {
            FlinkRest rest = run.rest();
            String path = "/jobs/" + job.get("id").asText();
            List<Vertex> vertices = JobMetrics.verticesOf(rest.get(path));
            request(rest, path, vertices, settings);
            undoneRun = vertices.isEmpty() ? null : run;
        }
        if (job.has("batch") || !job.has("running_since")) {
            runningSince = 0;
            report(job.has("batch") ? "A batch job is not scaled." : "Waiting for all tasks to run.");
            return;
        }
        if (run != measuredRun || job.get("running_since").asLong() != runningSince) {
            choices = run == measuredRun ? choices : Map.of();
            measuredRun = run;
            runningSince = job.get("running_since").asLong();
            reading = null;
            sinceReading.reset();
            report(MEASURING);
        }
        // Tasks are slow just after their start, so the first reading waits too.
        Duration pause = Duration.ofMillis(settings.periodMs()).dividedBy(reading == null ? 2 : 1);
        if (sinceReading.exceeds(pause) && !deployment.savepoints.isBusy()) {
            read(run, settings, "/jobs/" + job.path("id").asText());
        } else if (reading != null && sinceReading.exceeds(pause.dividedBy(2))) {
            FlinkRest rest = run.rest();
            reading.sampleBacklogs(path -> rest.get("/jobs/" + job.path("id").asText() + path));
        } else if (sinceReading.exceeds(pause.minus(FETCH_AHEAD))) {
            run.rest().get("/jobmanager/metrics?get=numRunningJobs");
        }
    }

    private void read(RunView run, Settings settings, String job) throws IOException {
        FlinkRest rest = run.rest();
        JobMetrics earlier = reading;
        JobMetrics current = new JobMetrics(path -> rest.get(job + path));
        sinceReading.reset();
        if (settings.applies() && request(rest, job, current.vertices, settings)) {
            return;
        }
        reading = current;
        if (earlier == null || current.repeats(earlier)) {
            return;
        }
        current.measureSince(earlier);
        record.limit(current.vertices);
        Map<String, Choice> previous = choices;
        choices = Sizing.decide(settings, current.vertices, Sizing.NO_LIMIT, previous);
        if (choices.values().stream().anyMatch(choice -> choice.to > choice.vertex.bound)) {
            choices = Sizing.decide(settings, current.vertices, slotLimit(run), previous);
        }
        if (choices.values().stream().noneMatch(Choice::changes)) {
            report(describe() + unmatched(settings, current.vertices));
            return;
        }
        record.add(choices.values(), settings.applies(), System.currentTimeMillis());
        if (settings.applies()) {
            record.step.run = run.stored.id;
            record.step.restarts = run.job().path("restarts").asInt();
        }
        report(settings.applies() ? "Waiting for Flink to rescale the job." : "The newest advice holds.");
        if (settings.applies()) {
            LOG.info("Rescaling: {}", record.decisions.get(record.decisions.size() - 1));
            request(rest, job, current.vertices, settings);
        }
    }

    /** Reads the vertices' bounds, and asks for the chosen ones if they differ. Returns whether it has asked. */
    private boolean request(FlinkRest rest, String job, List<Vertex> vertices, Settings settings) throws IOException {
        String path = job + "/resource-requirements";
        JsonNode requirements = rest.get(path);
        boolean differs = false;
        for (Vertex vertex : vertices) {
            ObjectNode bounds = (ObjectNode) requirements.path(vertex.id).path("parallelism");
            vertex.bound = bounds.path("upperBound").asInt();
            // A new version may have lowered either maximum.
            int most = Math.min(vertex.maxParallelism, Math.max(vertex.bound, settings.max));
            boolean isFixed = vertex.isLegacySource || settings.excludes(vertex.id, vertex.name);
            int chosen = isFixed
                    ? vertex.bound
                    : Math.min(record.parallelism.getOrDefault(vertex.id, vertex.bound), most);
            differs |= chosen != vertex.bound;
            // The lower bound never rises, so the job keeps running on a full fleet.
            bounds.put("upperBound", chosen).put("lowerBound", Math.min(chosen, bounds.path("lowerBound").asInt()));
        }
        if (differs) {
            deployment.checkLease();
            rest.send("PUT", path, requirements);
            reading = null;
        }
        return differs;
    }

    /**
     * The slots that the queue and its ancestors allow the job, by a dry run. A full fleet is no limit, because
     * a pool or preemption can make room. It can hide the queue's limit, which then refuses Flink's requests.
     */
    private int slotLimit(RunView run) throws ApiException {
        int slotsEach = run.configuration.get(TaskManagerOptions.NUM_TASK_SLOTS);
        List<JsonNode> held = api.request("GET", "/v1/jobs/" + workerJob + "/allocations?limit=1000").list().items;
        int missing = -Math.floorDiv(-Sizing.slots(choices.values(), choice -> choice.to), slotsEach) - held.size();
        if (missing <= 0 || held.isEmpty()) {
            return Sizing.NO_LIMIT;
        }
        JsonNode plan = api.request("POST", "/v1/plan")
                .body(Map.of(
                        "job_id", workerJob,
                        "slots", Math.min(missing, PLANNED_MAX),
                        "mode", "best_effort",
                        "exclusive", run.configuration.get(Options.EXCLUSIVE),
                        "profile", held.get(0).path("profile")))
                .withoutKey()
                .send();
        boolean isLimited = plan.path("reasons").findValuesAsText("reason").stream()
                .anyMatch(List.of("queue_maximum", "queue_stopped")::contains);
        return isLimited ? (held.size() + plan.path("placements").size()) * slotsEach : Sizing.NO_LIMIT;
    }

    /** Quotes no measurement, so that a steady job causes no writes. */
    private String describe() throws ApiException {
        int used = Sizing.slots(choices.values(), choice -> choice.vertex.parallelism);
        int wanted = Sizing.slots(choices.values(), choice -> choice.to);
        if (used < wanted) {
            JsonNode causes = api.request("GET", "/v1/jobs/" + workerJob + "/explain").send().path("causes");
            return "The job has " + used + " of " + wanted + " slots: "
                    + causes.path(0).path("detail").asText("Flink has yet to rescale it") + ".";
        }
        return choices.values().stream()
                .filter(choice -> choice.obstacle != null)
                .min(Comparator.comparing(choice -> Double.isNaN(choice.vertex.busy)))
                .map(choice -> "`" + ScalingRecord.nameOf(choice) + "` stays at " + choice.to + ": " + choice.obstacle + ".")
                .orElseGet(this::describeLoad);
    }

    private static String unmatched(Settings settings, List<Vertex> vertices) {
        return settings.exclude.stream()
                .filter(entry -> vertices.stream()
                        .noneMatch(vertex -> Settings.matches(entry, vertex.id, vertex.name)))
                .map(entry -> " No vertex matches `" + entry + "` of `exclude`.")
                .collect(Collectors.joining());
    }

    private String describeLoad() {
        if (choices.values().stream().anyMatch(Choice::isOverloaded)) {
            return "The load is high; the job scales out if that lasts.";
        }
        if (choices.values().stream().anyMatch(choice -> choice.vertex.hasGrowingBacklog())) {
            return "The backlog grows, so the job does not scale in.";
        }
        return choices.values().stream().anyMatch(choice -> choice.mayShrink(measuredRun.specification.autoscale))
                ? "The load is low; the job scales in if that lasts for `scale_down_after`."
                : "The parallelism fits the load.";
    }

    private void report(String status) throws ApiException {
        record.status = JobReport.shorten(status, STATUS_CHARS_MAX);
        String text = record.text();
        if (!text.equals(written)) {
            deployment.election.put(deployment.term, ScalingRecord.KEY, text, Api.TIME_LIMIT);
            written = text;
        }
    }
}
