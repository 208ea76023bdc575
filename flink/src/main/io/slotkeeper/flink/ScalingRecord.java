package io.slotkeeper.flink;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.Sizing.Choice;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.Collectors;
import org.apache.flink.configuration.PipelineOptions;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ArrayNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** The record {@code scaling} of the election {@code flink.NAME.controller}. */
final class ScalingRecord {
    static final String KEY = "scaling";

    private static final int DECISIONS_MAX = 20;
    private static final int LISTED_VERTICES_MAX = 20;
    private static final int NAME_CHARS_MAX = 60;
    /** Leaves room for the status within a record's 64 KiB. */
    private static final int BYTES_MAX = 58_000;
    /** Keeps a launch within its size limit. The autoscaler sets the other vertices later. */
    private static final int OVERRIDES_MAX = 500;

    String status;
    List<JsonNode> decisions = new ArrayList<>();
    /** The chosen parallelism by vertex id. It is stored before Flink is asked. */
    Map<String, Integer> parallelism = new TreeMap<>();

    static ScalingRecord read(Election election) throws ApiException {
        return election.read(KEY, ScalingRecord.class).orElseGet(ScalingRecord::new);
    }

    static String nameOf(Choice choice) {
        return JobReport.shorten(choice.vertex.name.replaceAll("[\\s\\p{Cntrl}]+", " "), NAME_CHARS_MAX);
    }

    /** The Flink options that start a version with the chosen parallelism. */
    Map<String, String> optionsFor(Sizing.Settings settings) {
        if (settings == null || !settings.applies() || parallelism.isEmpty()) {
            return Map.of();
        }
        return Map.of(PipelineOptions.PARALLELISM_OVERRIDES.key(), parallelism.entrySet().stream()
                .sorted(Map.Entry.comparingByValue(Comparator.reverseOrder()))
                .limit(OVERRIDES_MAX)
                .map(chosen -> chosen.getKey() + ":" + Math.min(chosen.getValue(), settings.max))
                .collect(Collectors.joining(",")));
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
            parallelism.clear();
            choices.forEach(choice -> parallelism.put(choice.vertex.id, choice.to));
        } else if (!decisions.isEmpty() && List.of("applied", "id", "from", "to").stream()
                .allMatch(key -> decision.findValues(key).equals(decisions.get(decisions.size() - 1).findValues(key)))) {
            return;
        }
        decisions.add(decision);
        while (decisions.size() > DECISIONS_MAX || decisions.size() > 1 && text().getBytes(UTF_8).length > BYTES_MAX) {
            decisions.remove(0);
        }
    }

    String text() {
        return Api.JSON.valueToTree(this).toString();
    }
}
