import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.filesystem.rollingpolicies.OnCheckpointRollingPolicy;

/**
 * A stateful job whose output shows any lost or repeated record: for each number below COUNT, one line with its key and
 * the sum of that key's numbers so far.
 *
 * <p>Arguments: FOLDER COUNT [NAME]. The output goes to {@code FOLDER/output}. The job handles 100 numbers
 * a second until the file {@code FOLDER/hurry} exists, so a test decides when it ends. The files
 * {@code break-main} and {@code break-task} cause exceptions, {@code stall} blocks the job, and {@code times} gets the
 * time of each number. The names {@code throws}, {@code crashes} and {@code other-uid} give bad versions.
 */
public final class RunningSums {
    private static final int KEYS = 16;

    private RunningSums() {}

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        String folder = arguments[0];
        failIfExists(folder, "break-main");
        String name = arguments.length > 2 ? arguments[2] : "running sums";
        if (name.equals("throws")) {
            throw new IllegalStateException("this version throws");
        }
        MapFunction<Long, Tuple2<Long, Long>> keyAndNumber = number -> {
            failIfExists(folder, "break-task");
            if (name.equals("crashes") && number % 200 == 199) {
                throw new IllegalStateException("this version crashes");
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

        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.enableCheckpointing(1000);
        env.fromSequence(0, Long.parseLong(arguments[1]) - 1)
                .setParallelism(1)
                .map(keyAndNumber, Types.TUPLE(Types.LONG, Types.LONG))
                .setParallelism(1)
                .keyBy(pair -> pair.f0, Types.LONG)
                .sum(1)
                .uid(name.equals("other-uid") ? "other" : "sums")
                .map(pair -> pair.f0 + " " + pair.f1)
                .sinkTo(output);
        env.execute(name);
    }

    private static void failIfExists(String folder, String name) {
        if (Files.exists(Path.of(folder, name))) {
            throw new IllegalStateException(name + " exists");
        }
    }
}
