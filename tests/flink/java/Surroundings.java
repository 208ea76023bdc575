import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * Writes what {@code main()} and a task see to {@code FOLDER/main.json} and {@code FOLDER/task.json}.
 *
 * <p>Arguments: FOLDER [RESOURCE...]. The job runs until it is stopped.
 */
public final class Surroundings implements MapFunction<Long, Long> {
    private static final long serialVersionUID = 1;

    private final String[] arguments;

    private Surroundings(String[] arguments) {
        this.arguments = arguments;
    }

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        Surroundings function = new Surroundings(arguments);
        function.write("main.json");
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSequence(0, 1_000_000).map(function).sinkTo(new DiscardingSink<>());
        env.execute();
    }

    @Override
    public Long map(Long number) throws Exception {
        if (number == 0) {
            write("task.json");
        }
        Thread.sleep(50);
        return number;
    }

    private void write(String name) throws Exception {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        Path draft = Path.of(arguments[0], name + ".draft");
        new ObjectMapper().writeValue(draft.toFile(), Map.of(
                "variables", System.getenv(),
                "options", ManagementFactory.getRuntimeMXBean().getInputArguments(),
                "resources", Stream.of(arguments).skip(1).map(file -> String.valueOf(loader.getResource(file))).toArray()));
        Files.move(draft, draft.resolveSibling(name));
    }
}
