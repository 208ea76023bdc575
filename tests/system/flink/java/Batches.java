import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.api.common.RuntimeExecutionMode;
import org.apache.flink.api.common.serialization.SimpleStringEncoder;
import org.apache.flink.connector.file.sink.FileSink;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Batch jobs, one after another. Each appends 100 rows to the table {@code FOLDER/NAME}.
 *
 * <p>Arguments: FOLDER NAME... A job waits while the file {@code NAME.waits} exists, and then fails if {@code NAME.fails}
 * exists.
 */
public final class Batches {
    private Batches() {}

    /** Runs the jobs. */
    public static void main(String[] arguments) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.setRuntimeMode(RuntimeExecutionMode.BATCH);

        for (int index = 1; index < arguments.length; index++) {
            String table = arguments[0] + "/" + arguments[index];
            org.apache.flink.core.fs.Path folder = new org.apache.flink.core.fs.Path("file://" + table);
            env.fromSequence(1, 100).map(number -> checked(table, number))
                    .sinkTo(FileSink.forRowFormat(folder, new SimpleStringEncoder<Long>()).build());
            env.execute(arguments[index]);
        }
    }

    private static long checked(String table, long number) throws InterruptedException {
        while (Files.exists(Path.of(table + ".waits"))) {
            Thread.sleep(50);
        }
        if (Files.exists(Path.of(table + ".fails"))) {
            throw new NumberFormatException("a bad record");
        }
        return number;
    }
}
