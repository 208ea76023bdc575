package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.launch.Options;
import java.math.RoundingMode;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;

/** What a TaskManager asks of its agent: the profile, the devices and the constraints. */
public final class Placement {
    /** The servers' limit for the values of one constraint. */
    private static final int VALUES_MAX = 256;
    private static final String AGENT_LABEL = "flink.agent";
    private static final Duration SUSPECTED_FOR = Duration.ofMinutes(10);

    private final Configuration configuration;
    private final Map<String, Stopwatch> suspectedAgents = new ConcurrentHashMap<>();
    private volatile Set<String> blockedAgents = Set.of();

    Placement(Configuration configuration) {
        this.configuration = configuration;
    }

    /** No later TaskManager goes to the nodes that Flink has blocked. A node's id is that of its agent. */
    void block(Set<String> nodeIds) {
        blockedAgents = Set.copyOf(nodeIds);
    }

    /** A process has failed on this agent, so later ones go elsewhere while there is room. */
    public void suspect(String agent) {
        suspectedAgents.put(agent, new Stopwatch());
    }

    /**
     * Further constraints that are worth a try, the best first. {@code agents} has one entry for each TaskManager to keep
     * apart from. {@code held} counts all allocations of the job.
     */
    Set<List<Map<String, Object>>> preferences(List<String> agents, int held) {
        Map<String, Long> counts = agents.stream().collect(Collectors.groupingBy(agent -> agent, Collectors.counting()));
        long fewest = counts.values().stream().min(Comparator.naturalOrder()).orElse(0L);

        Set<List<Map<String, Object>>> preferences = new LinkedHashSet<>();
        for (List<Map<String, Object>> spread : spreads(held)) {
            for (long countMax : List.of(0L, fewest, Long.MAX_VALUE)) {
                Set<String> avoided = new HashSet<>(suspectedAgents.keySet());
                counts.keySet().stream().filter(agent -> counts.get(agent) > countMax).forEach(avoided::add);

                List<Map<String, Object>> constraints = new ArrayList<>(spread);
                notOn(avoided).ifPresent(constraints::add);
                preferences.add(constraints);
            }
        }
        return preferences;
    }

    /** Rising limits for each value of the label, and then none. A tenant cannot read the agents' labels. */
    private List<List<Map<String, Object>>> spreads(int held) {
        List<List<Map<String, Object>>> spreads = new ArrayList<>();
        String label = configuration.get(Options.SPREAD, AGENT_LABEL);
        for (int limit = 1; limit <= held && !label.equals(AGENT_LABEL); limit += 1 + limit / 4) {
            spreads.add(List.of(Map.of("spread_by", label, "max_per", limit)));
        }
        spreads.add(List.of());
        return spreads;
    }

    boolean hasPreferences() {
        suspectedAgents.values().removeIf(since -> since.exceeds(SUSPECTED_FOR));
        return configuration.contains(Options.SPREAD) || !suspectedAgents.isEmpty();
    }

    /** The constraint that excludes these agents. */
    public static Optional<Map<String, Object>> notOn(Set<String> agents) {
        List<String> values = agents.stream().sorted().limit(VALUES_MAX).collect(Collectors.toList());
        return agents.isEmpty()
                ? Optional.empty()
                : Optional.of(Map.of("label", AGENT_LABEL, "op", "not_in", "values", values));
    }

    /**
     * Members of the request for an allocation, the preferred form first. GPUs give two forms, because an
     * agent offers them as devices or as a count, and a tenant cannot list the agents.
     */
    List<Map<String, Object>> forms(TaskExecutorProcessSpec spec, List<Map<String, Object>> further) {
        return Stream.of(form(spec, further, true), form(spec, further, false))
                .distinct()
                .collect(Collectors.toList());
    }

    private Map<String, Object> form(TaskExecutorProcessSpec spec, List<Map<String, Object>> further, boolean gpuIsDevice) {
        Map<String, Long> counts = new HashMap<>();
        Map<String, Long> devices = new HashMap<>();
        for (String name : spec.getExtendedResources().keySet()) {
            long amount = spec.getExtendedResources().get(name).getValue().longValue();
            boolean isDevice = configuration.get(ConfigOptions.key("external-resource." + name + ".slotkeeper.device")
                    .booleanType()
                    .defaultValue(gpuIsDevice && name.equals("gpu")));
            (isDevice ? devices : counts).put(name, amount);
        }
        Map<String, Object> members = new HashMap<>();
        // The whole process counts as heap, so that an agent offers its memory as one amount.
        members.put("profile", Map.of(
                "cpu_cores", spec.getCpuCores().getValue().setScale(3, RoundingMode.CEILING).doubleValue(),
                "task_heap_memory", spec.getTotalProcessMemorySize().getBytes(),
                "extended_resources", counts));
        members.put("constraints", constraints(further));
        if (!devices.isEmpty()) {
            members.put("devices", devices);
        }
        return members;
    }

    private List<Map<String, Object>> constraints(List<Map<String, Object>> further) {
        Map<String, String> labels = new TreeMap<>(configuration.get(Options.LABELS));
        configuration.getOptional(Options.FLINK_VERSION).ifPresent(version -> labels.put("flink.version", version));
        List<Map<String, Object>> constraints = new ArrayList<>();
        labels.forEach((label, value) -> constraints.add(Map.of("label", label, "op", "=", "values", List.of(value))));
        notOn(blockedAgents).ifPresent(constraints::add);
        constraints.addAll(further);
        return constraints;
    }
}
