package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import java.util.List;
import java.util.Objects;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ArrayNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.ObjectNode;

/** The controller's changes to its own requirement, which the command line declares after each request. */
final class OwnJob {
    private OwnJob() {}

    /** Moves the controller to the image of the running version, or out of an image. An older one may be deleted. */
    static void followImage(Configuration own, RunView run) throws ApiException {
        String image = run.configuration.get(Options.IMAGE);
        if (Objects.equals(image, own.get(Options.IMAGE))) {
            return;
        }

        DeclaredJob job = new DeclaredJob(own, DeclaredJob.CONTROLLER);
        JsonNode read = job.declaration();
        JsonNode declared = read.path("requirements").path(0);
        if (!declared.isObject() || Objects.equals(image, declared.at("/launch/env/slotkeeper:image").textValue())) {
            return;
        }

        ObjectNode requirement = run.specification.jobmanagers.deepCopy().retain("launch", "image", "on_disconnect");
        requirement.setAll(declared.<ObjectNode>deepCopy().retain("name", "profile", "min", "desired", "migrate"));
        if (image == null) {
            requirement.putArray("constraints").addObject().put("label", "flink.version").put("op", "exists");
        }

        ArrayNode arguments = ((ObjectNode) requirement.get("launch")).putArray("args").add(Launch.Role.CONTROLLER.word());
        for (ConfigOption<String> option : List.of(Options.CLUSTER, Options.IMAGE, Options.QUEUE)) {
            run.configuration.getOptional(option).ifPresent(value -> arguments.add(option.key() + "=" + value));
        }
        job.declare(read, List.of(requirement));
    }
}
