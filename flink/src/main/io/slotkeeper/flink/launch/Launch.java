package io.slotkeeper.flink.launch;

import io.slotkeeper.flink.SlotkeeperHaServicesFactory;
import io.slotkeeper.flink.controller.Submission;
import java.io.IOException;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.configuration.TaskManagerOptions;

/**
 * The arguments of a launched process, {@code ROLE [KEY=VALUE...] [-- ARGUMENT...]}, and the configuration they give.
 *
 * <p>Later sources win: the plug-in's defaults, this machine's {@code config.yaml}, this machine's addresses, and the
 * arguments.
 */
public final class Launch {
    /** The start of the argument that tells the processes of one Flink cluster from those of the next. */
    public static final String CLUSTER_ID = HighAvailabilityOptions.HA_CLUSTER_ID.key() + "=";
    /** How the options name the working directory, into which the agent unpacks an uploaded program. */
    public static final String OWN_DIRECTORY = "/proc/self/cwd/";

    /** What the process is. The first three are JobManagers. */
    public enum Role {
        SESSION,
        APPLICATION,
        /** Of {@code flink apply}. */
        MANAGED,
        TASKMANAGER,
        CONTROLLER,
        /** A child of the controller. */
        STORAGE;

        public String word() {
            return name().toLowerCase(Locale.ROOT);
        }
    }

    public final Role role;
    /** The options among the arguments. A JobManager passes them on to its TaskManagers. */
    public final Map<String, String> options = new TreeMap<>();
    final String[] programArguments;
    public final Configuration configuration;

    public Launch(String[] arguments) {
        if (arguments.length == 0) {
            throw new IllegalArgumentException("The first argument must be the role, such as session.");
        }
        role = Role.valueOf(arguments[0].toUpperCase(Locale.ROOT));
        int index = 1;
        for (; index < arguments.length && !arguments[index].equals("--"); index++) {
            String[] pair = arguments[index].split("=", 2);
            if (pair.length != 2) {
                throw new IllegalArgumentException("`" + arguments[index] + "` is not KEY=VALUE.");
            }
            options.put(pair[0], pair[1]);
        }
        programArguments = Arrays.copyOfRange(arguments, Math.min(index + 1, arguments.length), arguments.length);

        Configuration overrides = Configuration.fromMap(machineOptions());
        options.forEach(overrides::setString);
        configuration = GlobalConfiguration.loadConfiguration(environment("FLINK_CONF_DIR"), overrides);
        if (role != Role.CONTROLLER) {
            setStorage();
        }
        if (role == Role.MANAGED) {
            setManaged();
        }
        new Defaults(configuration).setFor(role);
        if (role == Role.TASKMANAGER) {
            // The JobManager has passed every part of the memory, which this machine's totals may contradict.
            configuration.removeConfig(TaskManagerOptions.TOTAL_PROCESS_MEMORY);
            configuration.removeConfig(TaskManagerOptions.TOTAL_FLINK_MEMORY);
        }
    }

    /** The launch of this process. Only its configuration gets secrets, because the options are passed on. */
    public static Launch ofThisProcess(String[] commandLine) throws IOException {
        Launch launch = new Launch(Arguments.of(commandLine));
        new PrivateFiles(scratchDirectory()).applyTo(launch.configuration);

        // Python runs in another directory.
        String modules = launch.configuration.getString("python.files", "");
        if (modules.contains(OWN_DIRECTORY)) {
            launch.configuration.setString("python.files", modules.replace(OWN_DIRECTORY, workingDirectory() + "/"));
        }
        return launch;
    }

    /** Whether the process is a JobManager or a TaskManager. */
    public boolean runsFlink() {
        return role != Role.CONTROLLER && role != Role.STORAGE;
    }

    public static String allocationId() {
        return environment("SLOTKEEPER_ALLOCATION_ID");
    }

    /** The directory that the agent made for this allocation. */
    public static Path workingDirectory() {
        return Path.of("").toAbsolutePath();
    }

    /** The directory that the agent removes when this process has ended. */
    public static Path scratchDirectory() {
        return workingDirectory().resolve(environment("SLOTKEEPER_SCRATCH_DIR"));
    }

    public static boolean isLoopback(String host) {
        return host.matches("(?i)localhost|127(\\.\\d+){3}|::1");
    }

    private static Map<String, String> machineOptions() {
        String host = environment("SLOTKEEPER_FLINK_HOST");
        // A host name may resolve to a loopback address on its own machine, so it is not used for binding.
        String bindHost = isLoopback(host) ? host : "0.0.0.0";
        Map<String, String> machine = new TreeMap<>();
        for (String key : List.of("jobmanager.rpc.address", "rest.address", "taskmanager.host")) {
            machine.put(key, host);
        }
        for (String key : List.of("jobmanager.bind-host", "rest.bind-address", "taskmanager.bind-host")) {
            machine.put(key, bindHost);
        }
        machine.put("jobmanager.rpc.port", "0");
        machine.put("rest.bind-port", "8081-8180");
        machine.put("taskmanager.resource-id", allocationId());
        machine.put("internal.taskmanager.node-id", environment("SLOTKEEPER_TASK_MANAGER_ID"));
        machine.put("high-availability.type", SlotkeeperHaServicesFactory.class.getName());
        machine.put(Options.SERVERS.key(), environment("SLOTKEEPER_SERVERS"));
        machine.put(Options.LAUNCHED.key(), "true");
        return machine;
    }

    private void setStorage() {
        String storage = configuration
                .getOptional(HighAvailabilityOptions.HA_STORAGE_PATH)
                .orElse(System.getenv("SLOTKEEPER_FLINK_STORAGE"));
        if (storage == null) {
            throw new IllegalConfigurationException("Flink needs a directory that all its machines share. "
                    + "Pass --storage-dir to `slotkeeper flink up`, or set high-availability.storageDir in config.yaml.");
        }
        storage = storage.startsWith("/") ? "file://" + storage : storage;
        configuration.set(HighAvailabilityOptions.HA_STORAGE_PATH, storage);
        options.put(HighAvailabilityOptions.HA_STORAGE_PATH.key(), storage);
        // Without a directory Flink keeps checkpoints in the JobManager's memory, which limits state to a few megabytes.
        if (!configuration.contains(CheckpointingOptions.CHECKPOINTS_DIRECTORY)) {
            configuration.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, storage + "/checkpoints");
        }
    }

    /** Each run has its own folder, so that the controller can delete earlier runs whole. */
    private void setManaged() {
        configuration.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY,
                configuration.get(CheckpointingOptions.CHECKPOINTS_DIRECTORY) + "/"
                        + configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID));
        configuration.setString(
                Submission.CLAIM_MODE, configuration.get(Options.CLAIM_MODE).toUpperCase(Locale.ROOT));
        configuration.setString("execution.shutdown-on-application-finish", "true");
    }

    private static String environment(String name) {
        String value = System.getenv(name);
        if (value == null) {
            throw new IllegalStateException("The launcher did not set the variable " + name + ".");
        }
        return value;
    }
}
