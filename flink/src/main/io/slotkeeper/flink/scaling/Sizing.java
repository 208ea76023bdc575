package io.slotkeeper.flink.scaling;

import io.slotkeeper.flink.controller.Specification;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.ToIntFunction;
import java.util.stream.Collectors;

/**
 * Chooses each vertex's parallelism from one measurement, after DS2 (Kalavri et al., OSDI 2018).
 *
 * <p>{@link #decide} is pure. An unknown value is NaN, which fails every comparison and so causes no change.
 */
public final class Sizing {
    static final int NO_LIMIT = Integer.MAX_VALUE;

    /** A stalled external system makes the true rate look tiny. */
    private static final int STEP_FACTOR_MAX = 8;
    /** Fewer subtasks each get more state, which may not fit their memory. */
    private static final int SHRINK_FACTOR_MAX = 2;
    /** A backlog of less than so many seconds of reading is only the records in transit. */
    private static final double BACKLOG_SECONDS_MIN = 1;
    /**
     * A source is behind if its backlog grows by this share of its rate, or has so many seconds of reading.
     */
    private static final double BEHIND_GROWTH = 0.02;
    private static final double BEHIND_SECONDS = 60;
    /** The most input that is assumed behind a source without a backlog metric, as a multiple of its rate. */
    private static final double HIDDEN_INPUT_MAX = 2;
    private static final double SATURATED = 0.95;
    /** The lower end of the band without action, as a share of the target utilization. */
    private static final double LOW_SHARE = 0.6;
    /** The share of its expected gain below which a scale-out counts as ineffective. */
    private static final double GAIN_MIN = 0.1;

    /** The member {@code autoscale} of a {@link Specification}. */
    public static final class Settings {
        String mode;
        int min;
        int max;
        double utilization;
        long windowMs;
        long scaleDownAfterMs;
        long catchUpMs;
        /** Ids of vertices, and parts of their names. */
        List<String> exclude = new ArrayList<>();

        boolean excludes(String id, String name) {
            return exclude.stream().anyMatch(entry -> matches(entry, id, name));
        }

        static boolean matches(String entry, String id, String name) {
            return id.equals(entry) || name.contains(entry);
        }

        public boolean applies() {
            return mode.equals("on");
        }

        /** The length of one measurement. */
        long periodMs() {
            return windowMs / 2;
        }

        double high() {
            return (1 + utilization) / 2;
        }
    }

    /** One vertex during one measurement. Rates are records a second, and times are shares from 0 to 1. */
    static final class Vertex {
        String id;
        String name;
        String slotGroup = "";
        List<String> inputs = new ArrayList<>();
        List<String> forwardInputs = new ArrayList<>();
        int parallelism;
        /** The parallelism that Flink was asked for. It runs with less while it lacks slots. */
        int bound;
        int maxParallelism;
        /** The key groups or source partitions that the subtasks divide, or 0. */
        int parts;
        /**
         * A source that may be a {@code SourceFunction}, of which a second subtask could repeat all input.
         */
        boolean isLegacySource;
        /** The range that an undone step has left. */
        int least = 1;
        int most = NO_LIMIT;
        double rate = Double.NaN;
        double outputRate = Double.NaN;
        /** Of the busiest subtask. */
        double busy = Double.NaN;
        double backPressured = Double.NaN;
        double backlog = Double.NaN;
        double backlogRate = Double.NaN;

        /** A subtask beyond a source's partitions gets no record. The count may be incomplete, so it shrinks nothing. */
        int usefulMax() {
            return inputs.isEmpty() && parts > 0 ? Math.min(maxParallelism, Math.max(parts, bound)) : maxParallelism;
        }

        boolean hasPartitionsAtMost(int count) {
            return inputs.isEmpty() && parts > 0 && parts <= count;
        }

        /** A transactional producer releases its records in bursts. A backlog that was just gone is one of them. */
        void discountBurst(double lowestBacklog) {
            if (lowestBacklog <= rate * BACKLOG_SECONDS_MIN && lowestBacklog < backlog) {
                backlog = lowestBacklog;
                backlogRate = Math.min(0, backlogRate);
            }
        }

        boolean hasGrowingBacklog() {
            return backlogRate > 0 && backlog > rate * BACKLOG_SECONDS_MIN;
        }

        boolean isBehind() {
            return hasGrowingBacklog()
                    && (backlogRate > rate * BEHIND_GROWTH || backlog > rate * BEHIND_SECONDS);
        }

        /**
         * The share of its time that it works. A source that is behind also works while it waits for its
         * server.
         */
        double working() {
            return isBehind() && backPressured >= 0 ? Math.max(busy, 1 - backPressured) : busy;
        }

        /** The throughput of so many subtasks as a multiple of one's. The one with the most parts limits it. */
        double speedup(int subtasks) {
            return parts == 0 ? subtasks : parts / Math.ceil((double) parts / subtasks);
        }
    }

    /** The result for one vertex, which is also its history in the next call. */
    static final class Choice {
        final Vertex vertex;
        int to;
        String reason;
        /** Why the vertex does not get what its load needs, or null. */
        String obstacle;

        /** The rates that the input and the backlog ask for, as multiples of the measured rate. */
        private double input = 1;
        private double catchUp;
        /** The subtasks that the input keeps fully busy. */
        private double load;
        private int needed;
        private int highPeriods;
        private int lowPeriods;
        /** For each parallelism, the number of the last low period that needed it. */
        private final Map<Integer, Integer> lastNeeded = new HashMap<>();
        /** The rate of one subtask of a source when it was last behind, or NaN. */
        private double observedRate = Double.NaN;
        /** The measurement before a scale-out that has yet to show its gain. */
        private Vertex beforeGrowth;
        /** The vertices that forward edges join to this one, and this one. */
        private List<Choice> joined = new ArrayList<>(List.of(this));

        private Choice(Vertex vertex) {
            this.vertex = vertex;
        }

        boolean changes() {
            return to != vertex.bound;
        }

        boolean isOverloaded() {
            return highPeriods > 0;
        }

        boolean mayShrink(Settings settings) {
            return !isFixed(settings) && joined.stream().allMatch(each ->
                    each.lowPeriods > 0
                            && Math.max(each.needed, Math.max(each.vertex.least, settings.min)) < to);
        }

        /** Whether it keeps its parallelism whatever its load, alone or through forward edges. */
        boolean isFixed(Settings settings) {
            return joined.stream().map(each -> each.vertex)
                    .anyMatch(each -> each.isLegacySource || settings.excludes(each.id, each.name));
        }

        /** The most that was needed in the last {@code lowMs}, or the bound unless the load was low throughout. */
        private int peak(Settings settings, long lowMs) {
            long start = lowPeriods - Math.max(2, -Math.floorDiv(-lowMs, settings.periodMs()));
            return start < 0 ? vertex.bound : lastNeeded.keySet().stream()
                    .filter(subtasks -> lastNeeded.get(subtasks) > start)
                    .reduce(1, Math::max);
        }
    }

    private final Settings settings;
    private final Map<String, Choice> choices = new LinkedHashMap<>();

    private Sizing(Settings settings) {
        this.settings = settings;
    }

    /** Each vertex comes after its inputs. {@code previous} is the last result, or empty. */
    static Map<String, Choice> decide(Settings settings, List<Vertex> job, int slotLimit, Map<String, Choice> previous) {
        Map<String, Choice> result = new Sizing(settings).choose(job, slotLimit, previous, true);
        // Behind a bottleneck that cannot grow, more subtasks elsewhere would not reduce the backlog.
        boolean isStuck = result.values().stream()
                .anyMatch(choice ->
                        choice.obstacle != null && !choice.changes() && choice.vertex.working() > SATURATED);
        if (!isStuck) {
            return result;
        }
        Map<String, Choice> modest = new Sizing(settings).choose(job, slotLimit, previous, false);
        modest.forEach((id, choice) -> {
            if (choice.vertex.working() > SATURATED && choice.obstacle == null) {
                choice.obstacle = result.get(id).obstacle;
                choice.highPeriods = result.get(id).highPeriods;
            }
        });
        return modest;
    }

    /** A slot holds one subtask of each vertex of a slot sharing group. */
    static int slots(Collection<Choice> choices, ToIntFunction<Choice> parallelism) {
        return slotsByGroup(choices, parallelism).values().stream().mapToInt(Integer::intValue).sum();
    }

    private static Map<String, Integer> slotsByGroup(Collection<Choice> choices, ToIntFunction<Choice> parallelism) {
        Map<String, Integer> groups = new HashMap<>();
        choices.forEach(choice -> groups.merge(choice.vertex.slotGroup, parallelism.applyAsInt(choice), Math::max));
        return groups;
    }

    private Map<String, Choice> choose(List<Vertex> job, int slotLimit, Map<String, Choice> previous, boolean catchesUp) {
        job.forEach(vertex -> add(vertex, catchesUp));
        Collection<Choice> all = choices.values();
        all.forEach(choice -> assess(choice, previous.getOrDefault(choice.vertex.id, new Choice(choice.vertex))));
        if (job.stream().anyMatch(Vertex::hasGrowingBacklog)) {
            // Every rescaling adds to the backlog, and whatever holds the job back may hide a vertex's real
            // load.
            all.forEach(choice -> choice.lowPeriods = 0);
        }
        // The input may have risen in the middle of the first high period, so the second gives the size.
        propose(slotLimit, 2, settings.scaleDownAfterMs);
        if (all.stream().anyMatch(Choice::changes)) {
            // Every task restarts anyway, so changes that may soon be due come along.
            boolean grows = all.stream().anyMatch(choice -> choice.to > choice.vertex.bound);
            propose(slotLimit, grows ? 0 : 2, settings.scaleDownAfterMs / 2);
        }
        for (Choice choice : all) {
            if (choice.to > choice.vertex.bound && choice.highPeriods > 0 && choice.beforeGrowth == null) {
                choice.beforeGrowth = choice.vertex;
            }
        }
        return choices;
    }

    private void add(Vertex vertex, boolean catchesUp) {
        Choice choice = new Choice(vertex);
        if (!vertex.inputs.isEmpty()) {
            followInputs(choice);
        } else if (!(vertex.rate > 0)) {
            boolean isIdle = vertex.rate == 0 && !(vertex.backlog > 0 || vertex.backPressured > 0);
            choice.input = isIdle ? 1 : Double.NaN;
        } else if (!Double.isNaN(vertex.backlogRate)) {
            choice.input = Math.max(0, 1 + vertex.backlogRate / vertex.rate);
            double drain = vertex.backlog / vertex.rate / (Math.max(1, settings.catchUpMs) / 1000.0);
            choice.catchUp = catchesUp ? drain : Math.min(drain, Math.max(0, 1 - choice.input));
        } else if (vertex.busy > SATURATED) {
            choice.input = HIDDEN_INPUT_MAX;
        } else if (vertex.backPressured > 0) {
            choice.input = Math.min(HIDDEN_INPUT_MAX, 1 / (1 - vertex.backPressured));
        }
        choices.put(vertex.id, choice);
        // Flink redistributes the records of a forward edge whose ends differ, which changes their order.
        for (String id : vertex.forwardInputs) {
            List<Choice> others = choices.get(id).joined;
            if (others != choice.joined) {
                choice.joined.addAll(others);
                others.forEach(other -> other.joined = choice.joined);
            }
        }
    }

    /** A vertex keeps its ratio of output to input, so its consumers' input grows by the same factor as its own. */
    private void followInputs(Choice choice) {
        double total = 0;
        choice.input = 0;
        for (String id : choice.vertex.inputs) {
            Choice producer = choices.get(id);
            // Flink counts no records by edge. Silent inputs count equally if all are silent.
            double weight = Math.min(producer.vertex.outputRate, choice.vertex.rate) + Float.MIN_NORMAL;
            total += weight;
            choice.input += weight * producer.input;
            choice.catchUp += weight * producer.catchUp;
        }
        choice.input /= total;
        choice.catchUp /= total;
    }

    private void assess(Choice choice, Choice last) {
        Vertex vertex = choice.vertex;
        double work = vertex.working() * vertex.speedup(vertex.parallelism);
        choice.load = work * choice.input;
        choice.needed = vertex.bound;
        choice.beforeGrowth = last.beforeGrowth;
        choice.observedRate = vertex.isBehind() && vertex.rate > 0 ? vertex.rate / work : last.observedRate;
        double withBacklog = choice.load + work * choice.catchUp;
        if (!Double.isFinite(withBacklog) || vertex.rate == 0 && vertex.busy > settings.utilization) {
            choice.obstacle = "its load is unknown, because a metric is missing or no record moves";
            return;
        }
        double capacity = vertex.speedup(vertex.bound);
        // The backlog uses the headroom first, so its end seldom causes another rescaling.
        double wanted = Math.max(choice.load / settings.utilization, withBacklog / settings.high());
        int most = Math.min(ceiling(choice), vertex.bound * STEP_FACTOR_MAX);
        choice.needed = 1;
        while (vertex.speedup(choice.needed) < Math.min(wanted, vertex.speedup(most))) {
            choice.needed++;
        }
        // A source that has caught up looks idle again, but would fall behind with fewer subtasks.
        while (choice.needed < vertex.bound
                && vertex.speedup(choice.needed) * choice.observedRate * settings.high()
                        < vertex.rate * choice.input) {
            choice.needed++;
        }
        boolean continues = last.vertex.bound == vertex.bound;
        if (choice.load > capacity * settings.high() || withBacklog > capacity) {
            choice.highPeriods = 1 + (continues ? last.highPeriods : 0);
        } else if (withBacklog < capacity * settings.utilization * LOW_SHARE) {
            choice.lowPeriods = 1 + (continues ? last.lowPeriods : 0);
            choice.lastNeeded.putAll(continues ? last.lastNeeded : Map.of());
            choice.lastNeeded.put(choice.needed, choice.lowPeriods);
        }
        if (choice.highPeriods == 0 && vertex.working() <= SATURATED
                || !isIneffective(vertex, last.beforeGrowth)) {
            choice.beforeGrowth = vertex.parallelism < vertex.bound ? last.beforeGrowth : null;
        }
        if (vertex.parallelism < vertex.bound || choice.beforeGrowth != null) {
            choice.needed = Math.min(choice.needed, vertex.bound);
            choice.obstacle = vertex.parallelism < vertex.bound
                    ? "it waits for slots"
                    : "its last scale-out gained no throughput; look for a hot key or a slow external system";
        } else if (choice.highPeriods > 0 && wanted > vertex.speedup(most)) {
            choice.obstacle = limitOf(choice, most);
        }
    }

    private static boolean isIneffective(Vertex now, Vertex before) {
        if (before == null) {
            return false;
        }
        double expected = now.speedup(now.parallelism) / now.speedup(before.parallelism) - 1;
        double gain = (now.rate / now.working()) / (before.rate / before.working()) - 1;
        return expected > 0 && gain < GAIN_MIN * expected;
    }

    private String limitOf(Choice choice, int most) {
        // A source may already have more subtasks than partitions.
        Optional<Vertex> source = choice.joined.stream().map(each -> each.vertex)
                .filter(each -> each.hasPartitionsAtMost(most) && each.usefulMax() == most)
                .findFirst();
        if (choice.isFixed(settings)) {
            return "it is excluded or a legacy source, or a forward edge joins it to such a vertex";
        } else if (choice.joined.stream().anyMatch(each -> each.vertex.most == most)) {
            return "the job failed with more";
        } else if (choice.vertex.hasPartitionsAtMost(most)) {
            return "it has only " + choice.vertex.parts + " partitions";
        } else if (source.isPresent()) {
            return "a forward edge joins it to a source with only " + source.get().parts
                    + " partitions; add `rebalance()` between them";
        } else if (most < ceiling(choice)) {
            return "one step grows it at most " + STEP_FACTOR_MAX + " times";
        }
        return (most == settings.max ? "`max` is " : "Flink's maximum parallelism is ") + most;
    }

    private int ceiling(Choice choice) {
        return choice.isFixed(settings) ? choice.vertex.bound : choice.joined.stream()
                .mapToInt(each -> Math.min(each.vertex.usefulMax(), each.vertex.most))
                .reduce(settings.max, Math::min);
    }

    private int floor(Choice choice) {
        int least =
                choice.isFixed(settings) ? choice.vertex.bound : Math.max(settings.min, choice.vertex.least);
        return Math.min(least, ceiling(choice));
    }

    private void propose(int slotLimit, int highPeriods, long lowMs) {
        for (Choice choice : choices.values()) {
            int wanted = choice.vertex.bound;
            if (choice.lowPeriods > 0) {
                int due = choice.peak(settings, settings.scaleDownAfterMs);
                wanted = due < wanted ? due : Math.min(wanted, choice.peak(settings, lowMs));
                wanted = Math.max(wanted, -Math.floorDiv(-choice.vertex.bound, SHRINK_FACTOR_MAX));
            } else if (choice.highPeriods >= highPeriods) {
                wanted = Math.max(wanted, choice.needed);
            }
            choice.to = Math.min(Math.max(wanted, floor(choice)), ceiling(choice));
            choice.reason = choice.to == wanted
                    ? describe(choice)
                    : "the allowed range is " + floor(choice) + " to " + ceiling(choice);
        }
        for (Choice choice : choices.values()) {
            for (Choice other : choice.joined) {
                if (other.to > choice.to && !choice.isFixed(settings)) {
                    choice.to = other.to;
                    choice.reason = "a forward edge joins it to a vertex that needs " + other.to;
                }
            }
        }
        fit(slotLimit);
    }

    /** Takes growth back from the least loaded vertices. Only preemption takes slots that the job has. */
    private void fit(int slotLimit) {
        Collection<Choice> all = choices.values();
        Map<String, Integer> held = slotsByGroup(all, choice -> choice.vertex.bound);
        while (slots(all, choice -> choice.to) > slotLimit) {
            Map<String, Integer> wanted = slotsByGroup(all, choice -> choice.to);
            Optional<List<Choice>> widest = all.stream()
                    .filter(each -> each.to == wanted.get(each.vertex.slotGroup))
                    .filter(each -> each.to > held.get(each.vertex.slotGroup))
                    .collect(Collectors.groupingBy(each -> each.vertex.slotGroup))
                    .values().stream()
                    .min(Comparator.comparingDouble(
                            group -> group.stream().mapToDouble(each -> each.load / (each.to - 1)).max().orElse(0)));
            if (widest.isEmpty()) {
                return;
            }
            widest.get().stream().flatMap(each -> each.joined.stream()).distinct().forEach(each -> {
                each.to--;
                each.obstacle = "the queue's limits allow " + slotLimit + " slots";
            });
        }
    }

    private static String describe(Choice choice) {
        Vertex vertex = choice.vertex;
        if (vertex.rate == 0) {
            return "it gets no records";
        }
        String text = String.format(Locale.ROOT, "an input of %.1f records/s is %.0f%% of what it can process",
                vertex.rate * choice.input, 100 * choice.load / vertex.speedup(vertex.bound));
        double drain = vertex.rate * choice.catchUp;
        return drain < 0.1 ? text : text + String.format(Locale.ROOT, ", and the backlog adds %.1f records/s", drain);
    }
}
