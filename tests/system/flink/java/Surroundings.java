import com.sun.security.auth.UnixPrincipal;
import com.sun.security.auth.module.UnixLoginModule;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.stream.Stream;
import javax.security.auth.Subject;
import javax.security.auth.login.LoginException;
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

    /** Logs in as Hadoop does without Kerberos, and returns the user's name. */
    private static String login() throws LoginException {
        Subject subject = new Subject();
        UnixLoginModule module = new UnixLoginModule();
        module.initialize(subject, null, Map.of(), Map.of());
        module.login();
        module.commit();
        return subject.getPrincipals(UnixPrincipal.class).iterator().next().getName();
    }

    private void write(String name) throws Exception {
        ClassLoader loader = Thread.currentThread().getContextClassLoader();
        Path draft = Path.of(arguments[0], name + ".draft");
        new ObjectMapper().writeValue(draft.toFile(), Map.of(
                "variables", System.getenv(),
                "login", login(),
                "options", ManagementFactory.getRuntimeMXBean().getInputArguments(),
                "resources", Stream.of(arguments).skip(1).map(file -> String.valueOf(loader.getResource(file))).toArray()));
        Files.move(draft, draft.resolveSibling(name));
    }
}
