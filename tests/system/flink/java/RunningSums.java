import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;

/**
 * A stateful job whose output shows any lost or repeated record: for each number below COUNT, one line with its key and
 * the sum of that key's numbers so far.
 *
 * <p>Arguments: FOLDER COUNT [NAME]. The output goes to {@code FOLDER/output}. The job handles 100 numbers
 * a second until the file {@code FOLDER/hurry} exists, so a test decides when it ends. The files
 * {@code break-main} and {@code break-task} cause exceptions, {@code stall} blocks the job, and {@code times} gets the
 * time of each number. The names {@code throws}, {@code crashes}, {@code other-uid}, {@code commit-fails},
 * {@code commit-fails-late}, {@code gives-up}, {@code forgets}, {@code claims} and {@code own-path} give bad
 * versions. The version {@code hangs} blocks for good once the file {@code hang} exists, and
 * {@code never-restarts} sets its own restart strategy. {@code new-format} writes state that the other versions
 * cannot read, and fails at each commit. {@code adds-state} has one more operator with state, and {@code prints}
 * writes to standard output. Versions that start with {@code old-files} also have state that never changes. The file
 * {@code main-time} gets the time of {@code main()}.
 */
public final class RunningSums {
    private static final int KEYS = 16;

    private RunningSums() {}

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        String folder = arguments[0];
        failIfExists(folder, "break-main");
        String name = arguments.length > 2 ? arguments[2] : "running sums";
        Files.writeString(Path.of(folder, "main-time"), Long.toString(System.currentTimeMillis()));
        if (name.equals("prints")) {
            System.out.println("main() prints");
        }
        if (name.equals("throws")) {
            throw new IllegalStateException("this version throws", new Exception("its inner cause"));
        }
        MapFunction<Long, Tuple2<Long, Long>> keyAndNumber = number -> {
            failIfExists(folder, "break-task");
            if (name.equals("prints") && number == 0) {
                System.out.println("a task prints");
            }
            if (name.equals("crashes") && number % 200 == 199) {
                throw new IllegalStateException("this version crashes");
            }
            if (name.equals("hangs") && Files.exists(Path.of(folder, "hang"))) {
                Files.writeString(Path.of(folder, "hanging"), "");
                Thread.sleep(Long.MAX_VALUE);
            }
            while (Files.exists(Path.of(folder, "stall"))) {
                Thread.sleep(10);
            }
            if (!Files.exists(Path.of(folder, "hurry"))) {
                if (Files.exists(Path.of(folder, "times"))) {
                    Files.writeString(
                            Path.of(folder, "times"), System.currentTimeMillis() + "\n", StandardOpenOption.APPEND);
                }
                Thread.sleep(10);
            }
            return Tuple2.of(number % KEYS, number);
        };
        FileSink<String> output = FileSink.forRowFormat(
                        new org.apache.flink.core.fs.Path("file://" + folder + "/output"), new SimpleStringEncoder<String>())
                .withRollingPolicy(OnCheckpointRollingPolicy.build())
                .build();

        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment(optionsOf(name));
        env.enableCheckpointing(1000);
        DataStream<Tuple2<Long, Long>> pairs = numbers(env, name, Long.parseLong(arguments[1]) - 1)
                .map(keyAndNumber, Types.TUPLE(Types.LONG, Types.LONG))
                .setParallelism(1);
        if (name.startsWith("old-files")) {
            pairs = pairs.keyBy(pair -> pair.f0, Types.LONG).map(new FirstNumber()).uid("first");
        }
        pairs.keyBy(pair -> pair.f0, Types.LONG)
                .sum(1)
                .uid(name.equals("other-uid") ? "other" : "sums")
                .map(pair -> pair.f0 + " " + pair.f1)
                .sinkTo(output)
                .uid("output");
        env.execute(name);
    }

    /** Writes the state of each key once, so RocksDB never compacts it, and every checkpoint needs its first files. */
    private static final class FirstNumber extends RichMapFunction<Tuple2<Long, Long>, Tuple2<Long, Long>> {
        private static final long serialVersionUID = 1L;

        @Override
        public Tuple2<Long, Long> map(Tuple2<Long, Long> pair) throws IOException {
            ValueState<Long> first = getRuntimeContext().getState(new ValueStateDescriptor<>("first", Types.LONG));
            if (pair.f1 < KEYS) {
                first.update(pair.f1);
            } else if (first.value() == null) {
                throw new IllegalStateException("the first number is lost");
            }
            return pair;
        }
    }

    private static Configuration optionsOf(String name) {
        return Configuration.fromMap(Map.of(
                "claims", Map.of("execution.state-recovery.claim-mode", "CLAIM"),
                "never-restarts", Map.of("restart-strategy.type", "none"),
                "own-path", Map.of("execution.state-recovery.path", "/elsewhere"))
                        .getOrDefault(name, Map.of()));
    }

    private static DataStream<Long> numbers(StreamExecutionEnvironment env, String name, long last) {
        NumberSequenceSource source = name.matches("gives-up|forgets")
                ? new Faulty.EndingSource(last, name.equals("gives-up"))
                : name.equals("new-format") ? new Faulty.NewFormatSource(last) : new NumberSequenceSource(0, last);
        DataStream<Long> numbers =
                env.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").uid("numbers")
                        .setParallelism(1);
        if (name.equals("commit-fails-late")) {
            return numbers.map(new Faulty.LateCommitter()).setParallelism(1);
        }
        return name.matches("commit-fails|new-format|adds-state")
                ? numbers.map(new Faulty.Committer(!name.equals("adds-state"))).uid("extra").setParallelism(1) : numbers;
    }

    private static void failIfExists(String folder, String name) {
        if (Files.exists(Path.of(folder, name))) {
            throw new IllegalStateException(name + " exists");
        }
    }
}
