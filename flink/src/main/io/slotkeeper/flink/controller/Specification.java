package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.scaling.Sizing;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** One version of an application, as {@code cli/flink/specification.rs} writes it. */
public final class Specification {
    /** The controller chooses each run's state, also for a version that {@code flink up} has started. */
    private static final String RECOVERY_OPTIONS =
            "(?s)execution\\.(state-recovery\\.(path|claim-mode)|savepoint\\.path|savepoint-restore-mode)=.*";

    /** The JobManagers' requirement, whose launch holds all Flink options and the program's arguments. */
    ObjectNode jobmanagers;
    String upgrade;
    String fromSavepoint;
    long stableAfterMs;
    long startTimeoutMs;
    /** 0 for no periodic savepoints. */
    long savepointEveryMs;
    int savepointsKept;
    String savepointFormat;
    /** Whether a failed application starts again. False in a version of 0.3.0. */
    boolean heals;
    /** The file's own word on that, or null. Only the command line reads it. */
    Boolean restartFailed;
    /** 0 if a stalled job is left alone. */
    long stalledAfterMs;
    /** 0 if an upgrade may start from a checkpoint of any age. */
    long checkpointMaxAgeMs;
    long keepStateForMs = Duration.ofDays(1).toMillis();
    /** Null without an autoscaler. */
    public Sizing.Settings autoscale;

    Launch launch(ApplicationState.Run run) {
        return new Launch(arguments(run).toArray(String[]::new));
    }

    ObjectNode requirement(ApplicationState.Run run) {
        ObjectNode requirement = jobmanagers.deepCopy();
        if (!run.isAdopted) {
            requirement.put("name", "run" + run.id.substring(run.id.lastIndexOf('-')));
            ((ObjectNode) requirement.get("launch")).set("args", Api.JSON.valueToTree(arguments(run)));
        }
        return requirement;
    }

    private List<String> arguments(ApplicationState.Run run) {
        List<String> arguments = new ArrayList<>();
        jobmanagers.path("launch").path("args").forEach(argument -> arguments.add(argument.asText()));
        if (!run.isAdopted) {
            List<String> options = arguments.subList(0, arguments.indexOf("--"));
            options.set(0, Launch.Role.MANAGED.word());
            options.removeIf(option -> option.matches(RECOVERY_OPTIONS) || option.startsWith(Launch.CLUSTER_ID));
            options.add(Launch.CLUSTER_ID + run.id);
            options.add(Options.MANAGED.key() + "=true");
            run.options.forEach((key, value) -> options.add(key + "=" + value));
        }
        return arguments;
    }
}
