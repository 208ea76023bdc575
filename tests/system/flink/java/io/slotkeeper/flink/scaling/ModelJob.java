package io.slotkeeper.flink.scaling;

import io.slotkeeper.flink.scaling.Sizing.Choice;
import io.slotkeeper.flink.scaling.Sizing.Vertex;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.function.Consumer;
import java.util.stream.Collectors;

/** A job with one source, whose slowest vertex limits the throughput. It applies each decision at once. */
final class ModelJob {
    /** A vertex as it really is. */
    static final class Stage {
        double secondsPerRecord;
        double outputRatio = 1;
        /** The share of the records that have one key. */
        double hotShare;
        int parallelism = 1;
        int maxParallelism = 128;
        int parts;
        String slotGroup = "";
        boolean isForward;
        List<Stage> inputs;

        /** The records that it gets for each of the source's. */
        double records() {
            return inputs.isEmpty() ? 1 : inputs.stream().mapToDouble(each -> each.records() * each.outputRatio).sum();
        }

        /** The seconds that its busiest subtask works for each record of the source. */
        double cost() {
            double share = parts == 0 ? 1.0 / parallelism : (parts + parallelism - 1) / parallelism / (double) parts;
            return records() * secondsPerRecord * Math.max(hotShare, share);
        }
    }

    final Sizing.Settings settings = new Sizing.Settings();
    final List<Stage> stages = new ArrayList<>();
    Map<String, Choice> choices = Map.of();
    /** Changes what the autoscaler sees. */
    Consumer<Vertex> distortion = vertex -> {};
    int slotLimit = Sizing.NO_LIMIT;
    double backlog;

    ModelJob() {
        settings.mode = "on";
        settings.min = 1;
        settings.max = 200;
        settings.utilization = 0.7;
        settings.windowMs = 300_000;
        settings.scaleDownAfterMs = 1_800_000;
        settings.catchUpMs = 600_000;
    }

    /** Each vertex needs at most 8 busy subtasks for 100 records a second. */
    static ModelJob random(Random random) {
        ModelJob job = new ModelJob();
        for (int index = 0, count = 1 + random.nextInt(8); index < count; index++) {
            Stage stage = index == 0 ? job.add(0) : job.add(0, random.ints(1 + random.nextInt(2), 0, index).toArray());
            stage.secondsPerRecord = 0.08 * random.nextDouble() / stage.records();
            stage.outputRatio = 0.1 + 3 * random.nextDouble();
            stage.parts = random.nextBoolean() ? 128 : 0;
            stage.slotGroup = "group " + random.nextInt(2);
        }
        return job;
    }

    Stage add(double secondsPerRecord, int... inputs) {
        Stage stage = new Stage();
        stage.secondsPerRecord = secondsPerRecord;
        stage.inputs = new ArrayList<>();
        for (int input : inputs) {
            stage.inputs.add(stages.get(input));
        }
        stages.add(stage);
        return stage;
    }

    List<Integer> parallelism() {
        return stages.stream().map(stage -> stage.parallelism).collect(Collectors.toList());
    }

    /** Returns the number of rescalings. */
    int run(double inputRate, int periods) {
        int rescalings = 0;
        for (int period = 0; period < periods; period++) {
            choices = Sizing.decide(settings, measure(inputRate), slotLimit, choices);
            rescalings += choices.values().stream().anyMatch(Choice::changes) ? 1 : 0;
            stages.forEach(stage -> stage.parallelism = choices.get(idOf(stage)).to);
        }
        return rescalings;
    }

    Choice choice(int index) {
        return choices.get(idOf(stages.get(index)));
    }

    private String idOf(Stage stage) {
        String digits = Integer.toString(stages.indexOf(stage));
        return "0".repeat(32 - digits.length()) + digits;
    }

    List<Vertex> measure(double inputRate) {
        double seconds = settings.periodMs() / 1000.0;
        double capacity = 1 / stages.stream().mapToDouble(Stage::cost).max().orElseThrow();
        double rate = Math.min(capacity, inputRate + backlog / seconds);
        backlog = rate < capacity ? 0 : backlog + (inputRate - rate) * seconds;
        List<Vertex> vertices = new ArrayList<>();
        for (Stage stage : stages) {
            Vertex vertex = new Vertex();
            vertex.id = idOf(stage);
            vertex.name = "stage";
            vertex.slotGroup = stage.slotGroup;
            stage.inputs.forEach(input -> vertex.inputs.add(idOf(input)));
            vertex.forwardInputs = stage.isForward ? vertex.inputs : List.of();
            vertex.parallelism = stage.parallelism;
            vertex.bound = stage.parallelism;
            vertex.maxParallelism = stage.maxParallelism;
            vertex.parts = stage.parts;
            vertex.rate = rate * stage.records();
            vertex.outputRate = vertex.rate * stage.outputRatio;
            vertex.busy = Math.min(1, rate * stage.cost());
            if (stage.inputs.isEmpty()) {
                vertex.backPressured = rate < capacity ? 0 : 1 - vertex.busy;
                vertex.backlog = backlog;
                vertex.backlogRate = inputRate - rate;
            }
            distortion.accept(vertex);
            vertices.add(vertex);
        }
        return vertices;
    }
}
