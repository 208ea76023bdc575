package io.slotkeeper.flink;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.CoreOptions;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.jobmanager.JobManagerProcessUtils;
import org.apache.flink.runtime.util.config.memory.ProcessMemoryUtils;

/** Writes {@code jvm.options}, the argument file with which {@code flink/launch} starts {@link Main}. */
public final class JvmOptions {
    private JvmOptions() {}

    /** Takes the same arguments as {@link Main}. */
    public static void main(String[] arguments) {
        try {
            Launch launch = new Launch(arguments);
            Files.write(Launch.workingDirectory().resolve("jvm.options"), lines(launch));
        } catch (Exception error) {
            Main.exitWith(error);
        }
    }

    private static List<String> lines(Launch launch) throws Exception {
        Configuration configuration = launch.configuration;
        List<String> lines = new ArrayList<>(List.of("-XX:+IgnoreUnrecognizedVMOptions"));
        // Flink keeps its local state here, such as RocksDB's files, and a killed process cannot remove it.
        lines.add(property("java.io.tmpdir", Files.createDirectories(Launch.scratchDirectory())));
        // This configuration logs to standard output, which the agent keeps, and to the file that the web UI shows.
        lines.add(property("log.file", Launch.workingDirectory().resolve("flink.log")));
        lines.add(property("log4j.configurationFile", Path.of(System.getenv("FLINK_CONF_DIR"), "log4j-console.properties")));
        lines.add(configuration.get(CoreOptions.FLINK_DEFAULT_JVM_OPTIONS));
        lines.add(configuration.get(CoreOptions.FLINK_JVM_OPTIONS));
        if (launch.role == Launch.Role.TASKMANAGER) {
            lines.add(ProcessMemoryUtils.generateJvmParametersStr(
                    TaskExecutorProcessUtils.processSpecFromConfig(configuration)));
            lines.add(configuration.get(CoreOptions.FLINK_DEFAULT_TM_JVM_OPTIONS));
            lines.add(configuration.get(CoreOptions.FLINK_TM_JVM_OPTIONS));
        } else {
            lines.add(JobManagerProcessUtils.generateJvmParametersStr(JobManagerMemory.of(configuration), configuration));
            lines.add(configuration.get(CoreOptions.FLINK_DEFAULT_JM_JVM_OPTIONS));
            lines.add(configuration.get(CoreOptions.FLINK_JM_JVM_OPTIONS));
            // Fails here, with a message on standard error, if the TaskManagers' memory options do not add up.
            TaskExecutorProcessUtils.processSpecFromConfig(configuration);
        }
        return lines;
    }

    private static String property(String name, Path value) {
        return "\"-D" + name + "=" + value.toString().replace("\\", "\\\\").replace("\"", "\\\"") + "\"";
    }
}
