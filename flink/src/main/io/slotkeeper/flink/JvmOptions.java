package io.slotkeeper.flink;

import io.slotkeeper.flink.launch.JobManagerMemory;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.PrivateFiles;
import io.slotkeeper.flink.launch.ShellWords;
import io.slotkeeper.flink.launch.UnixAccount;
import io.slotkeeper.flink.launch.Variables;
import io.slotkeeper.flink.launch.WebLogs;
import io.slotkeeper.flink.storage.StorageProcess;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.configuration.SecurityOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessSpec;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.jobmanager.JobManagerProcessUtils;
import org.apache.flink.runtime.util.config.memory.ProcessMemoryUtils;

/** Writes {@code jvm.options} and {@code jvm.env}, with which {@code flink/launch} starts {@link Main}. */
public final class JvmOptions {
    private static final String CONTROLLER = "-Xms16m -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 "
            + "-XX:ActiveProcessorCount=1 -XX:+ExitOnOutOfMemoryError";
    /** With Java's thresholds, half of the processor time of a start or a restart compiles code that hardly runs again. */
    private static final String LATER_COMPILATION = "-XX:CompileThresholdScaling=3 -XX:Tier4InvocationThreshold=50000 "
            + "-XX:Tier4MinInvocationThreshold=6000 -XX:Tier4CompileThreshold=150000 -XX:Tier4BackEdgeThreshold=400000";
    /** Only optimized code uses the processor's AES instructions, and a cipher has few calls for its work. */
    private static final String EARLY_CIPHERS = "-XX:CompileCommand=quiet "
            + "-XX:CompileCommand=option,com.sun.crypto.provider.*::*,double,CompileThresholdScaling,0.02";
    private static final String MODULE_ACCESS = "--add-(opens|exports)";
    /** File systems need these, as for a trust store. The management properties would open a JobManager's port. */
    private static final String FOR_CONTROLLER = "(?s)-D(?!com\\.sun\\.management\\.).+|" + MODULE_ACCESS + "=.+/.+=.+";

    private final Launch launch;
    private final Configuration configuration;
    private final Variables variables;

    private JvmOptions(Launch launch) throws IOException {
        this.launch = launch;
        configuration = launch.configuration;
        variables = new Variables(launch);
    }

    /** Takes the same arguments as {@link Main}. */
    public static void main(String[] arguments) {
        try {
            Launch launch = Launch.ofThisProcess(arguments);
            if (launch.configuration.contains(Options.PRIVATE_DIR)) {
                new PrivateFiles(Launch.scratchDirectory()).link();
            }
            new JvmOptions(launch).write();
        } catch (Exception error) {
            Main.exitWith(error);
        }
    }

    private void write() throws IOException {
        Path scratch = Files.createDirectories(Launch.scratchDirectory());
        List<String> options = new ArrayList<>(List.of("-XX:+IgnoreUnrecognizedVMOptions"));
        // Flink keeps its local state here, such as RocksDB's files, and a killed process cannot remove it.
        options.add("-Djava.io.tmpdir=" + scratch);
        // These configurations log to standard output, which the agent keeps, and to the file of the web UI.
        options.add("-Dlog.file=" + Launch.workingDirectory().resolve(WebLogs.LOG));
        options.add("-Dlog4j.configurationFile=" + Path.of(variables.get("FLINK_CONF_DIR"), "log4j-console.properties"));
        options.add("-Dlogback.configurationFile=" + Path.of(variables.get("FLINK_CONF_DIR"), "logback-console.xml"));
        // Flink intercepts `System.exit` with a security manager. Java 24 refuses to start with this flag.
        int release = javaRelease();
        if (release >= 18 && release < 24) {
            options.add("-Djava.security.manager=allow");
        }
        options.addAll(UnixAccount.jvmOptions(variables));
        // Flink itself reads this option only on YARN and Kubernetes.
        configuration.getOptional(SecurityOptions.KERBEROS_KRB5_PATH)
                .map(Launch.workingDirectory()::resolve)
                .filter(Files::isRegularFile)
                .ifPresent(file -> options.add("-Djava.security.krb5.conf=" + file));
        options.addAll(launch.runsFlink() ? ofFlink(memory()) : ofController());
        options.replaceAll(JvmOptions::quote);

        Path file = Launch.workingDirectory().resolve("jvm.options");
        if (configuration.contains(Options.PRIVATE_DIR)) {
            // An option may have the value of a private variable.
            Files.deleteIfExists(file);
            Files.createSymbolicLink(file, scratch.resolve("jvm.options"));
        }
        Files.write(file, options);
        if (launch.role == Launch.Role.CONTROLLER) {
            StorageProcess.saveEnvironment();
        }
        variables.write(scratch.resolve("jvm.env"));
    }

    private String memory() {
        // A JobManager also fails here if the TaskManagers' memory options do not add up.
        TaskExecutorProcessSpec worker = TaskExecutorProcessUtils.processSpecFromConfig(configuration);
        return launch.role == Launch.Role.TASKMANAGER
                ? ProcessMemoryUtils.generateJvmParametersStr(worker)
                : JobManagerProcessUtils.generateJvmParametersStr(JobManagerMemory.of(configuration), configuration);
    }

    private List<String> ofFlink(String memory) {
        List<String> options = words(configuration.get(Options.COMPILE_LATER) ? LATER_COMPILATION : "");
        options.addAll(words(configuration.get(Options.TLS) ? EARLY_CIPHERS : ""));
        options.addAll(words(variables.get("JVM_ARGS")));
        options.addAll(given("", CoreOptions.FLINK_DEFAULT_JVM_OPTIONS, CoreOptions.FLINK_JVM_OPTIONS));
        options.addAll(words(memory));
        options.addAll(launch.role == Launch.Role.TASKMANAGER
                ? given("_TM", CoreOptions.FLINK_DEFAULT_TM_JVM_OPTIONS, CoreOptions.FLINK_TM_JVM_OPTIONS)
                : given("_JM", CoreOptions.FLINK_DEFAULT_JM_JVM_OPTIONS, CoreOptions.FLINK_JM_JVM_OPTIONS));
        return options;
    }

    /** Leaves out the heap, the collector and the agents of the JobManagers. */
    private List<String> ofController() {
        List<String> options = words(variables.implicitJvmOptions());
        options.addAll(ofFlink(""));
        for (int index = 0; index + 1 < options.size(); index++) {
            if (options.get(index).matches(MODULE_ACCESS)) {
                options.set(index, options.get(index) + "=" + options.remove(index + 1));
            }
        }
        options.removeIf(option -> !option.matches(FOR_CONTROLLER));
        options.addAll(words(CONTROLLER));
        return options;
    }

    /** As in Flink's scripts, the variable replaces both options. */
    private List<String> given(String suffix, ConfigOption<String> defaults, ConfigOption<String> own) {
        String text = variables.get("FLINK_ENV_JAVA_OPTS" + suffix);
        return words(text.isEmpty() ? configuration.get(defaults) + " " + configuration.get(own) : text);
    }

    private List<String> words(String text) {
        return ShellWords.split(text, variables::get);
    }

    /** The release of the real JVM, which {@code env.java.home} may choose. */
    private int javaRelease() throws IOException {
        Path file = Path.of(variables.get("JAVA_HOME"), "release");
        String text = Files.isReadable(file) ? Files.readString(file) : "";
        Matcher version = Pattern.compile("JAVA_VERSION=\"(\\d+)").matcher(text);
        return version.find() ? Integer.parseInt(version.group(1)) : Runtime.version().feature();
    }

    private static String quote(String option) {
        return '"' + option.replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n").replace("\r", "\\r") + '"';
    }
}
