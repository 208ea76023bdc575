package io.slotkeeper.flink.scaling;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.scaling.Sizing.Choice;
import io.slotkeeper.flink.scaling.Sizing.Vertex;
import java.io.IOException;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.function.DoubleUnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Examples and properties of the job autoscaler, without a cluster. Argument: the first seed. */
public final class SizingCheck {
    private static final int SEEDS = 300;

    private SizingCheck() {}

    /** Throws if a check fails. */
    public static void main(String[] arguments) throws IOException {
        ratesFollowTheGraph();
        shortChangesDoNothingAndAnIdleJobShrinks();
        partsAndForwardEdgesShapeTheResult();
        sourceWithoutBacklogMetricGrowsUnderBackPressure();
        bottleneckThatCannotGrowEndsTheGrowth();
        unknownLoadChangesNothing();
        legacySourceAndExcludedVertexKeepTheirSize();
        sourceThatWaitsForItsServerGrowsAndStays();
        growingBacklogKeepsEveryVertex();
        undoneStepIsNotRepeated();
        busiestSubtaskMayChange();
        recordStaysSmall();
        countersGiveRates();
        int late = 0;
        for (int index = 0; index < SEEDS; index++) {
            long seed = Long.parseUnsignedLong(arguments[0]) + index;
            try {
                late += fourfoldInputIsSustained(new Random(seed * 0x9E3779B97F4A7C15L));
                limitsHoldForAnyMetrics(new Random(seed * 0x9E3779B97F4A7C15L));
            } catch (AssertionError | RuntimeException error) {
                throw new AssertionError("seed " + Long.toUnsignedString(seed), error);
            }
        }
        // A vertex may end at the edge of the band, or return a subtask that only the backlog needed.
        System.out.println("  late rescalings in " + SEEDS + " model jobs: " + late);
        expect(true, late <= SEEDS / 40);
    }

    /** A cheap source, and a vertex of which each subtask handles 100 records a second. */
    private static ModelJob pair() {
        ModelJob job = new ModelJob();
        job.add(0.0005);
        job.add(0.01, 0);
        return job;
    }

    private static void ratesFollowTheGraph() {
        ModelJob job = pair();
        job.stages.get(1).outputRatio = 0.5;
        job.add(0.01, 1);
        job.add(0.01, 0, 2);
        job.settings.catchUpMs = Long.MAX_VALUE;
        expect(1, job.run(270, 2));
        expect(List.of(1, 4, 2, 6), job.parallelism());
        expect("an input of 135.0 records/s is 135% of what it can process", job.choice(2).reason);

        ModelJob behind = pair();
        behind.backlog = 200_000;
        expect(1, behind.run(50, 6));
        expect(0.0, behind.backlog);
    }

    private static void shortChangesDoNothingAndAnIdleJobShrinks() {
        ModelJob job = pair();
        job.stages.get(1).parallelism = 10;
        expect(0, job.run(430, 50) + job.run(840, 50) + job.run(990, 1) + job.run(0, 11) + job.run(700, 1));
        expect(1, job.run(270, 1) + job.run(0, 11));
        // The load needs 4, but one step only halves a vertex.
        expect(List.of(1, 5), job.parallelism());
        expect(1, job.run(0, 12));
        expect(List.of(1, 3), job.parallelism());
        job.settings.min = 2;
        job.run(0, 24);
        expect(List.of(2, 2), job.parallelism());
        // The first low period still needs both subtasks, and must not count forever.
        job.settings.min = 1;
        job.run(80, 1);
        job.run(10, 12);
        expect(List.of(1, 1), job.parallelism());
    }

    private static void partsAndForwardEdgesShapeTheResult() {
        ModelJob keyed = pair();
        keyed.stages.get(1).parts = 12;
        keyed.stages.get(1).parallelism = 3;
        keyed.add(0, 1).isForward = true;
        keyed.stages.get(2).parallelism = 3;
        expect(1, keyed.run(290, 50));
        // With 5 subtasks, one would still have 3 of the 12 key groups.
        expect(List.of(1, 6, 6), keyed.parallelism());

        ModelJob source = new ModelJob();
        source.add(0.01).parts = 3;
        expect(1, source.run(1000, 50));
        expect(List.of(3), source.parallelism());
        expect("it has only 3 partitions", source.choice(0).obstacle);

        ModelJob joined = pair();
        joined.stages.get(0).parts = 2;
        joined.stages.get(1).isForward = true;
        joined.run(1000, 50);
        expect(List.of(2, 2), joined.parallelism());
        expect(true, joined.choice(1).obstacle.contains("rebalance()"));

        // With more subtasks than partitions, the partitions are still the limit.
        ModelJob wide = new ModelJob();
        wide.add(0.01).parts = 3;
        wide.stages.get(0).parallelism = 4;
        wide.run(1000, 50);
        expect("it has only 3 partitions", wide.choice(0).obstacle);

        ModelJob wideJoined = pair();
        wideJoined.stages.get(0).parts = 2;
        wideJoined.stages.get(1).isForward = true;
        wideJoined.stages.forEach(stage -> stage.parallelism = 4);
        wideJoined.run(1000, 50);
        expect(joined.choice(1).obstacle, wideJoined.choice(1).obstacle);
    }

    private static void sourceWithoutBacklogMetricGrowsUnderBackPressure() {
        ModelJob job = pair();
        job.distortion = vertex -> {
            vertex.backlog = Double.NaN;
            vertex.backlogRate = Double.NaN;
        };
        expect(0, job.run(70, 20));
        expect(2, job.run(280, 8));
        expect(0.0, job.backlog);
    }

    private static void bottleneckThatCannotGrowEndsTheGrowth() {
        ModelJob skewed = pair();
        skewed.stages.get(1).hotShare = 1;
        expect(1, skewed.run(200, 500));
        expect(true, skewed.choice(1).obstacle.contains("hot key"));

        ModelJob limited = pair();
        limited.slotLimit = 2;
        expect(1, limited.run(400, 500));
        expect(List.of(1, 2), limited.parallelism());
        expect("the queue's limits allow 2 slots", limited.choice(1).obstacle);
        limited.slotLimit = Sizing.NO_LIMIT;
        expect(1, limited.run(400, 1));

        ModelJob waiting = pair();
        waiting.distortion = vertex -> vertex.bound = 2;
        expect(0, waiting.run(1000, 1));
        expect("it waits for slots", waiting.choice(1).obstacle);
    }

    private static void unknownLoadChangesNothing() {
        ModelJob job = pair();
        job.stages.get(1).parallelism = 4;
        job.distortion = vertex -> vertex.busy = Double.NaN;
        expect(0, job.run(0, 50) + job.run(1000, 50));
        job.distortion = vertex -> vertex.rate = 0;
        expect(0, job.run(1000, 50));
    }

    private static void legacySourceAndExcludedVertexKeepTheirSize() {
        ModelJob job = pair();
        job.stages.get(1).isForward = true;
        job.add(0.01, 1);
        job.settings.min = 2;
        job.distortion = vertex -> vertex.isLegacySource = vertex.inputs.isEmpty();
        job.run(400, 50);
        expect(List.of(1, 1, 6), job.parallelism());
        expect(true, job.choice(1).obstacle.contains("legacy source"));

        ModelJob excluded = pair();
        excluded.stages.get(1).parallelism = 3;
        excluded.settings.exclude = List.of("stag");
        expect(0, excluded.run(0, 50) + excluded.run(1000, 50));
    }

    private static void sourceThatWaitsForItsServerGrowsAndStays() {
        ModelJob job = new ModelJob();
        job.add(0.05).parallelism = 2;
        job.distortion = vertex -> {
            vertex.busy = 0.01;
            vertex.backPressured = 0;
        };
        expect(1, job.run(60, 8));
        expect(0.0, job.backlog);
        job.run(60, 200);
        expect(List.of(0.0, true), List.of(job.backlog, job.parallelism().get(0) >= 4));
    }

    private static void growingBacklogKeepsEveryVertex() {
        ModelJob job = pair();
        job.stages.get(1).maxParallelism = 1;
        job.add(0.0001, 1).parallelism = 8;
        job.run(150, 100);
        expect(8, job.parallelism().get(2));
    }

    private static void undoneStepIsNotRepeated() {
        ModelJob job = pair();
        job.stages.get(1).parallelism = 8;
        expect(1, job.run(10, 12));
        ScalingRecord record = new ScalingRecord();
        record.add(job.choices.values(), true, 0);
        record.undo(1, "out of memory", 1);
        expect(List.of(1, 8), List.copyOf(record.parallelism.values()));
        job.stages.get(1).parallelism = 8;
        job.distortion = vertex -> record.limit(List.of(vertex));
        expect(0, job.run(10, 100));
    }

    /** The first subtask has the greatest total, and only the second works between the readings. */
    private static void busiestSubtaskMayChange() throws IOException {
        JobMetrics later = twoSubtasks(110_000, 90_000, 10_000);
        later.measureSince(twoSubtasks(100_000, 90_000, 0));
        expect(1.0, later.vertices.get(0).busy);
    }

    private static JobMetrics twoSubtasks(int ageMs, int firstBusyMs, int secondBusyMs) throws IOException {
        int busy = (firstBusyMs + secondBusyMs) / 2;
        Object metrics = Map.of(
                "accumulateBusyTimeMs", busy, "accumulateIdleTimeMs", ageMs - busy, "numRecordsOut", ageMs,
                "Source__a.numRecordsIn", ageMs).entrySet().stream()
                .map(each -> Map.of(
                        "id", each.getKey(), "sum", 2 * each.getValue(), "avg", each.getValue(), "max", 0))
                .collect(Collectors.toList());
        Object subtasks = Map.of("subtasks", Stream.of(firstBusyMs, secondBusyMs)
                .map(own -> Map.of(
                        "metrics", Map.of("accumulated-busy-time", own, "accumulated-idle-time", ageMs - own,
                        "accumulated-backpressured-time", 0)))
                .collect(Collectors.toList()));
        Object listed = List.of(Map.of("id", "a", "parallelism", 2));
        Object details = Map.of("state", "RUNNING", "vertices", listed, "plan", Map.of("nodes", listed));
        return new JobMetrics(path ->
                Api.JSON.valueToTree(path.isEmpty() ? details : path.endsWith("/a") ? subtasks : metrics));
    }

    private static void recordStaysSmall() {
        ModelJob job = pair();
        while (job.stages.size() < JobMetrics.VERTICES_MAX) {
            job.add(0.01, 0);
        }
        job.distortion = vertex -> vertex.name = "\ud83d\ude00".repeat(500);
        job.run(400, 2);
        ScalingRecord record = new ScalingRecord();
        record.add(job.choices.values(), false, 0);
        record.add(job.choices.values(), false, 1);
        expect(List.of(1, Map.of()), List.of(record.decisions.size(), record.parallelism));
        for (int at = 0; at < 30; at++) {
            record.add(job.choices.values(), true, at);
        }
        expect(true, record.text().getBytes(UTF_8).length < 60_000);
        expect(29, record.decisions.get(record.decisions.size() - 1).path("at").asInt());
        record.undo(1, "x".repeat(700), 30);
        record.add(job.choices.values(), true, 31);
        expect(true, record.text().getBytes(UTF_8).length < 60_000);
    }

    private static void countersGiveRates() throws IOException {
        JobMetrics later = sourceAfter(30);
        later.measureSince(sourceAfter(10));
        Vertex source = later.vertices.get(0);
        expect(List.of(2, 100.0, 0.25, 1500.0, 50.0),
                List.of(source.parts, source.rate, source.busy, source.backlog, source.backlogRate));
        source.discountBurst(1000);
        expect(true, source.isBehind());
        source.discountBurst(0);
        expect(false, source.hasGrowingBacklog());

        JobMetrics restarted = sourceAfter(10);
        restarted.measureSince(later);
        expect(Double.NaN, restarted.vertices.get(0).rate);
    }

    private static JobMetrics sourceAfter(int seconds) throws IOException {
        Map<String, Integer> perSecond = Map.of(
                "accumulateBusyTimeMs", 250, "accumulateIdleTimeMs", 750, "accumulateBackPressuredTimeMs", 0,
                "numRecordsIn", 0, "numRecordsOut", 7, "Source__a.numRecordsIn", 100, "Source__a.pendingRecords", 50,
                "Source__a.KafkaSourceReader.topic.t.partition.0.currentOffset", 1,
                "Source__a.KafkaSourceReader.topic.t.partition.1.currentOffset", 1);
        Object metrics = perSecond.keySet().stream().map(id -> {
            int value = perSecond.get(id) * seconds;
            return Map.<String, Object>of("id", id, "sum", value, "avg", value, "max", value);
        }).collect(Collectors.toList());
        Object listed = List.of(Map.of("id", "a", "parallelism", 1));
        Object details = Map.of("state", "RUNNING", "vertices", listed, "plan", Map.of("nodes", listed));
        return new JobMetrics(path -> Api.JSON.valueToTree(path.isEmpty() ? details : metrics));
    }

    /** Returns the rescalings after the backlog has gone. */
    private static int fourfoldInputIsSustained(Random random) {
        ModelJob job = ModelJob.random(random);
        job.run(100, 50);
        job.distortion = vertex -> vertex.busy = Math.min(1, vertex.busy * (0.98 + 0.04 * random.nextDouble()));
        // The rise falls into the middle of a period.
        int rescalings = job.run(100 + 300 * random.nextDouble(), 1) + job.run(400, 8);
        expect(0.0, job.backlog);
        int later = job.run(400, 40);
        expect(true, rescalings + later <= 2);
        return later;
    }

    private static void limitsHoldForAnyMetrics(Random random) {
        ModelJob job = ModelJob.random(random);
        job.settings.max = 1 + random.nextInt(40);
        job.settings.scaleDownAfterMs = 0;
        job.slotLimit = 2 + random.nextInt(40);
        for (ModelJob.Stage stage : job.stages) {
            stage.maxParallelism = 1 + random.nextInt(60);
            stage.isForward = random.nextInt(4) == 0;
        }
        double[] odd = {Double.NaN, 0, -1, 1e300, Double.POSITIVE_INFINITY};
        DoubleUnaryOperator spoil = value -> random.nextInt(40) == 0 ? odd[random.nextInt(odd.length)] : value;
        job.distortion = vertex -> {
            vertex.rate = spoil.applyAsDouble(vertex.rate);
            vertex.outputRate = spoil.applyAsDouble(vertex.outputRate);
            vertex.busy = spoil.applyAsDouble(vertex.busy);
            vertex.backlogRate = spoil.applyAsDouble(vertex.backlogRate);
        };
        for (int period = 0; period < 20; period++) {
            job.run(random.nextInt(300), 1);
            Collection<Choice> all = job.choices.values();
            expect(true, Sizing.slots(all, choice -> choice.to) <= job.slotLimit);
            for (Choice choice : all) {
                expect(true, choice.to >= 1 && choice.to <= Math.min(job.settings.max, choice.vertex.maxParallelism));
                choice.vertex.forwardInputs.forEach(id -> expect(choice.to, job.choices.get(id).to));
            }
            List<Vertex> measured = job.measure(100);
            expect(outcome(job, measured), outcome(job, measured));
        }
    }

    private static Map<String, String> outcome(ModelJob job, List<Vertex> measured) {
        Map<String, String> outcome = new TreeMap<>();
        Sizing.decide(job.settings, measured, job.slotLimit, job.choices)
                .forEach((id, choice) -> outcome.put(id, choice.to + choice.reason));
        return outcome;
    }

    private static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
