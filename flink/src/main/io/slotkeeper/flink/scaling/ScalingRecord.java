package io.slotkeeper.flink.scaling;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.scaling.Sizing.Choice;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ArrayNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** The record {@code scaling} of the election {@code flink.NAME.controller}. */
public final class ScalingRecord {
    static final String KEY = "scaling";

    private static final int DECISIONS_MAX = 20;
    private static final int LISTED_VERTICES_MAX = 20;
    private static final int NAME_CHARS_MAX = 60;
    /** Leaves room for the status within a record's 64 KiB. */
    private static final int BYTES_MAX = 58_000;

    /** The newest rescaling, while a failure of the job counts against it. */
    static final class Step {
        String run;
        long at;
        /** The job's restarts until then. */
        int restarts;
        /** In the order of {@code parallelism}, whose ids would not fit the record twice. */
        List<Integer> before = new ArrayList<>();
    }

    /** The ranges that undone steps have left, in the order of {@code parallelism}. 0 is no limit. */
    static final class Limits {
        int version;
        long at;
        int[] least;
        int[] most;
    }

    String status;
    List<JsonNode> decisions = new ArrayList<>();
    /** The chosen parallelism by vertex id. It is stored before Flink is asked. */
    public TreeMap<String, Integer> parallelism = new TreeMap<>();
    Step step;
    Limits limits;

    public static ScalingRecord read(Election election) throws ApiException {
        return election.read(KEY, ScalingRecord.class).orElseGet(ScalingRecord::new);
    }

    static String nameOf(Choice choice) {
        return JobReport.shorten(choice.vertex.name.replaceAll("[\\s\\p{Cntrl}]+", " "), NAME_CHARS_MAX);
    }

    /** Forgets all that is chosen. */
    void clear() {
        parallelism.clear();
        step = null;
        limits = null;
    }

    /** Gives the vertices the ranges that undone steps have left. */
    void limit(List<Sizing.Vertex> vertices) {
        List<String> ids = new ArrayList<>(parallelism.keySet());
        for (Sizing.Vertex vertex : limits == null ? List.<Sizing.Vertex>of() : vertices) {
            int index = Collections.binarySearch(ids, vertex.id);
            if (index >= 0) {
                vertex.least = Math.max(1, limits.least[index]);
                vertex.most = limits.most[index] == 0 ? Sizing.NO_LIMIT : limits.most[index];
            }
        }
    }

    /** Returns to the parallelism before the newest step, and bars that step. */
    void undo(int version, String cause, long at) {
        if (limits == null) {
            limits = new Limits();
            limits.least = new int[parallelism.size()];
            limits.most = new int[parallelism.size()];
        }
        limits.version = version;
        limits.at = at;
        Map<String, String> names = new HashMap<>();
        decisions.get(decisions.size() - 1).path("vertices")
                .forEach(vertex -> names.put(vertex.path("id").asText(), vertex.path("name").asText()));
        ObjectNode decision = Api.JSON.createObjectNode().put("at", at).put("applied", true);
        decision.put("reason", "The last step is undone, because the job failed after it: " + cause);
        ArrayNode vertices = decision.putArray("vertices");
        int index = 0;
        for (Map.Entry<String, Integer> chosen : parallelism.entrySet()) {
            int before = step.before.get(index);
            int failed = chosen.setValue(before);
            limits.least[index] = failed < before ? before : limits.least[index];
            limits.most[index] = failed > before ? before : limits.most[index];
            if (names.containsKey(chosen.getKey())) {
                vertices.addObject().put("id", chosen.getKey()).put("name", names.get(chosen.getKey()))
                        .put("from", failed).put("to", before).put("reason", "the job failed with " + failed);
            }
            index++;
        }
        step = null;
        append(decision);
    }

    /** Adds a decision that changes a vertex, unless it repeats the last advice. */
    void add(Collection<Choice> choices, boolean applied, long at) {
        List<Choice> changed = choices.stream()
                .filter(Choice::changes)
                .sorted(Comparator.comparingInt(choice -> -Math.abs(choice.to - choice.vertex.bound)))
                .collect(Collectors.toList());
        ObjectNode decision = Api.JSON.createObjectNode().put("at", at).put("applied", applied);
        decision.put("reason", "The job's slots go from " + Sizing.slots(choices, choice -> choice.vertex.bound) + " to "
                + Sizing.slots(choices, choice -> choice.to) + ", with a new parallelism for " + changed.size() + " of "
                + choices.size() + " vertices.");
        ArrayNode vertices = decision.putArray("vertices");
        changed.stream().limit(LISTED_VERTICES_MAX).forEach(choice -> vertices.addObject()
                .put("id", choice.vertex.id)
                .put("name", nameOf(choice))
                .put("from", choice.vertex.bound)
                .put("to", choice.to)
                .put("reason", choice.reason + (choice.obstacle == null ? "" : "; " + choice.obstacle)));
        if (applied) {
            choose(choices, at);
        } else if (!decisions.isEmpty() && List.of("applied", "id", "from", "to").stream()
                .allMatch(key -> decision.findValues(key).equals(decisions.get(decisions.size() - 1).findValues(key)))) {
            return;
        }
        append(decision);
    }

    private void choose(Collection<Choice> choices, long at) {
        Set<String> known = Set.copyOf(parallelism.keySet());
        parallelism.clear();
        step = new Step();
        step.at = at;
        choices.stream().sorted(Comparator.comparing(choice -> choice.vertex.id)).forEach(choice -> {
            parallelism.put(choice.vertex.id, choice.to);
            step.before.add(choice.vertex.bound);
        });
        limits = known.equals(parallelism.keySet()) ? limits : null;
    }

    private void append(JsonNode decision) {
        decisions.add(decision);
        while (decisions.size() > DECISIONS_MAX || decisions.size() > 1 && text().getBytes(UTF_8).length > BYTES_MAX) {
            decisions.remove(0);
        }
    }

    String text() {
        return Api.JSON.valueToTree(this).toString();
    }
}
