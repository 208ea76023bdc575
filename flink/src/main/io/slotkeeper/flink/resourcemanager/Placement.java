package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.launch.Options;
import java.math.RoundingMode;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.ConfigOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;

/** What a TaskManager asks of its agent: the profile, the devices and the constraints. */
final class Placement {
    /** The servers' limit for the values of one constraint. */
    private static final int VALUES_MAX = 256;

    private final Configuration configuration;

    Placement(Configuration configuration) {
        this.configuration = configuration;
    }

    /**
     * Members of the request for an allocation, the preferred form first. GPUs give two forms, because an
     * agent offers them as devices or as a count, and a tenant cannot list the agents.
     */
    List<Map<String, Object>> forms(TaskExecutorProcessSpec spec, Set<String> blockedAgents) {
        return Stream.of(form(spec, blockedAgents, true), form(spec, blockedAgents, false))
                .distinct()
                .collect(Collectors.toList());
    }

    private Map<String, Object> form(TaskExecutorProcessSpec spec, Set<String> blockedAgents, boolean gpuIsDevice) {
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
        members.put("constraints", constraints(blockedAgents));
        if (!devices.isEmpty()) {
            members.put("devices", devices);
        }
        return members;
    }

    private List<Map<String, Object>> constraints(Set<String> blockedAgents) {
        Map<String, String> labels = new TreeMap<>(configuration.get(Options.LABELS));
        configuration.getOptional(Options.FLINK_VERSION).ifPresent(version -> labels.put("flink.version", version));
        List<Map<String, Object>> constraints = new ArrayList<>();
        labels.forEach((label, value) -> constraints.add(Map.of("label", label, "op", "=", "values", List.of(value))));
        if (!blockedAgents.isEmpty()) {
            List<String> agents = blockedAgents.stream().sorted().limit(VALUES_MAX).collect(Collectors.toList());
            constraints.add(Map.of("label", "flink.agent", "op", "not_in", "values", agents));
        }
        return constraints;
    }
}
