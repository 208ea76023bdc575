package io.slotkeeper.flink.scaling;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.scaling.Sizing.Vertex;
import java.io.IOException;
import java.net.URLEncoder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * One reading of a job's graph and counters. Two readings give a measurement.
 *
 * <p>Flink's own rates are averages over a minute, which are too low after a restart.
 */
final class JobMetrics {
    /** Keeps the record {@code scaling} below its size limit. */
    static final int VERTICES_MAX = 1000;

    private static final String BUSY = "accumulateBusyTimeMs";
    private static final String IDLE = "accumulateIdleTimeMs";
    private static final String BACK_PRESSURED = "accumulateBackPressuredTimeMs";
    private static final String IN = "numRecordsIn";
    private static final String OUT = "numRecordsOut";
    private static final String SOURCE_IN = "Source__[^.]*\\." + IN;
    private static final String SOURCE_OUT = "Source__[^.]*\\." + OUT;
    private static final String BACKLOG = ".*\\.pendingRecords";
    private static final String PARTITION = ".*\\.KafkaSourceReader\\.topic\\..*\\.partition\\.\\d+\\.currentOffset";

    /** A GET of a path below the job's. */
    interface Reader {
        JsonNode get(String path) throws IOException;
    }

    /** Flink lists each vertex after its inputs. */
    final List<Vertex> vertices;

    private final Map<String, JsonNode> counters = new HashMap<>();
    /** The subtasks of each vertex that has several. */
    private final Map<String, JsonNode> subtaskLists = new HashMap<>();
    /** The lowest backlog of each source shortly before the next reading. */
    private final Map<String, Double> lowestBacklogs = new HashMap<>();
    private final long readAtMs;

    JobMetrics(Reader job) throws IOException {
        JsonNode details = job.get("");
        readAtMs = details.path("now").asLong();
        if (details.path("vertices").size() > VERTICES_MAX) {
            throw new IOException("the job has more than " + VERTICES_MAX + " vertices");
        }
        if (!details.path("state").asText().equals("RUNNING")) {
            throw new IOException("the job does not run");
        }
        Map<String, JsonNode> inputs = new HashMap<>();
        details.path("plan").path("nodes").forEach(node -> inputs.put(node.path("id").asText(), node.path("inputs")));
        vertices = verticesOf(details);
        for (Vertex vertex : vertices) {
            connect(vertex, inputs.get(vertex.id));
            String status = details.path("vertices").path(counters.size()).path("status").asText();
            JsonNode metrics = status.equals("FINISHED") ? null : read(job, vertex);
            counters.put(vertex.id, metrics);
            // Only the missing busy time tells a legacy source from others.
            vertex.isLegacySource =
                    vertex.inputs.isEmpty() && (metrics == null || Double.isNaN(value(metrics, BUSY, "avg")));
            if (metrics != null && vertex.parallelism > 1) {
                subtaskLists.put(vertex.id, job.get("/vertices/" + vertex.id).path("subtasks"));
            }
        }
    }

    /** The vertices in a job's details, without their edges. */
    static List<Vertex> verticesOf(JsonNode details) {
        List<Vertex> all = new ArrayList<>();
        for (JsonNode listed : details.path("vertices")) {
            Vertex vertex = new Vertex();
            vertex.id = listed.path("id").asText();
            vertex.name = listed.path("name").asText();
            vertex.slotGroup = listed.path("slotSharingGroupId").asText();
            vertex.parallelism = listed.path("parallelism").asInt();
            vertex.bound = vertex.parallelism;
            vertex.maxParallelism = listed.path("maxParallelism").asInt();
            all.add(vertex);
        }
        return all;
    }

    private void connect(Vertex vertex, JsonNode inputs) throws IOException {
        if (inputs == null || !counters.keySet().containsAll(inputs.findValuesAsText("id"))) {
            throw new IOException("Flink's plan of the job is incomplete");
        }
        for (JsonNode input : inputs) {
            vertex.inputs.add(input.path("id").asText());
            String strategy = input.path("ship_strategy").asText();
            if (strategy.equals("FORWARD")) {
                vertex.forwardInputs.add(input.path("id").asText());
            } else if (strategy.startsWith("HASH")) {
                vertex.parts = vertex.maxParallelism;
            }
        }
    }

    private static JsonNode read(Reader job, Vertex vertex) throws IOException {
        String path = "/vertices/" + vertex.id + "/subtasks/metrics";
        List<String> names = new ArrayList<>(List.of(BUSY, IDLE, BACK_PRESSURED, IN, OUT));
        if (vertex.inputs.isEmpty()) {
            for (String name : job.get(path).findValuesAsText("id")) {
                if (name.matches(PARTITION)) {
                    vertex.parts++;
                } else if (name.matches(String.join("|", SOURCE_IN, SOURCE_OUT, BACKLOG))) {
                    names.add(name);
                }
            }
        }
        return read(job, vertex.id, names);
    }

    private static JsonNode read(Reader job, String vertex, List<String> names) throws IOException {
        String query = "?agg=sum,avg,max&get=" + URLEncoder.encode(String.join(",", names), UTF_8);
        return job.get("/vertices/" + vertex + "/subtasks/metrics" + query);
    }

    /** Reads the sources' backlogs again. An answer from Flink's cache says nothing new. */
    void sampleBacklogs(Reader job) throws IOException {
        for (Vertex vertex : vertices) {
            JsonNode first = counters.get(vertex.id);
            if (first == null || !vertex.inputs.isEmpty()) {
                continue;
            }

            JsonNode sample = read(job, vertex.id, first.findValuesAsText("id"));
            if (!sample.equals(first)) {
                lowestBacklogs.merge(vertex.id, value(sample, BACKLOG, "sum"), Math::min);
            }
        }
    }

    /** Whether Flink has answered from its cache, with the values of the earlier reading. */
    boolean repeats(JobMetrics earlier) {
        return counters.equals(earlier.counters);
    }

    /** Fills in the vertices' rates. They stay unknown for a vertex whose counters have started again. */
    void measureSince(JobMetrics earlier) {
        for (Vertex vertex : vertices) {
            JsonNode now = counters.get(vertex.id);
            JsonNode then = earlier.counters.get(vertex.id);
            if (now == null) {
                // The vertex has finished.
                vertex.rate = 0;
                vertex.outputRate = 0;
                vertex.busy = 0;
            } else if (then != null && subtasks(now) == subtasks(then)) {
                measure(vertex, then, now, readAtMs - earlier.readAtMs);
                double busiest = busiest(earlier.subtaskLists.get(vertex.id), subtaskLists.get(vertex.id));
                vertex.busy = Math.max(vertex.busy, busiest);
                vertex.discountBurst(earlier.lowestBacklogs.getOrDefault(vertex.id, Double.NaN));
            }
        }
    }

    /**
     * The greatest total may belong to a subtask that was the busiest earlier, so this compares each with
     * itself.
     */
    private static double busiest(JsonNode then, JsonNode now) {
        double most = 0;
        for (int index = 0; then != null && now != null && index < now.size(); index++) {
            JsonNode before = then.path(index).path("metrics");
            JsonNode after = now.path(index).path("metrics");
            double busy = riseOf(before, after, "busy");
            double aged = busy + riseOf(before, after, "idle") + riseOf(before, after, "backpressured");
            most = aged > 0 ? Math.max(most, share(busy / aged)) : most;
        }
        return most;
    }

    private static double riseOf(JsonNode before, JsonNode after, String kind) {
        String name = "accumulated-" + kind + "-time";
        return after.path(name).asDouble(Double.NaN) - before.path(name).asDouble(Double.NaN);
    }

    /** How many subtasks have reported. */
    private static long subtasks(JsonNode metrics) {
        String times = String.join("|", BUSY, IDLE, BACK_PRESSURED);
        return Math.round(value(metrics, times, "sum") / value(metrics, times, "avg"));
    }

    private static void measure(Vertex vertex, JsonNode then, JsonNode now, long betweenReadingsMs) {
        // The three times add up to the task's age when Flink fetched them. A legacy source has no busy time.
        double aged = rise(then, now, String.join("|", BUSY, IDLE, BACK_PRESSURED), "avg");
        double millis = Double.isNaN(aged) ? betweenReadingsMs : aged;
        // Not every source counts what it reads.
        String counted = !vertex.inputs.isEmpty() ? IN : value(now, SOURCE_IN, "sum") > 0 ? SOURCE_IN : SOURCE_OUT;
        double records = rise(then, now, counted, "sum");
        double written = rise(then, now, OUT, "sum");
        if (millis > 0 && records >= 0 && written >= 0) {
            vertex.rate = 1000 * records / millis;
            vertex.outputRate = 1000 * written / millis;
            vertex.busy = share(Math.max(rise(then, now, BUSY, "max"), rise(then, now, BUSY, "avg")) / millis);
            vertex.backPressured = share(rise(then, now, BACK_PRESSURED, "avg") / millis);
            vertex.backlog = Math.max(0, value(now, BACKLOG, "sum"));
            vertex.backlogRate = 1000 * rise(then, now, BACKLOG, "sum") / millis;
        }
    }

    private static double share(double value) {
        return Math.max(0, Math.min(1, value));
    }

    private static double rise(JsonNode then, JsonNode now, String pattern, String aggregate) {
        return value(now, pattern, aggregate) - value(then, pattern, aggregate);
    }

    /** The total of the metrics whose names match, or NaN without any. */
    private static double value(JsonNode metrics, String pattern, String aggregate) {
        return metrics.findParents("id").stream()
                .filter(metric -> metric.path("id").asText().matches(pattern))
                .mapToDouble(metric -> metric.path(aggregate).asDouble(Double.NaN))
                .reduce(Double::sum)
                .orElse(Double.NaN);
    }
}
