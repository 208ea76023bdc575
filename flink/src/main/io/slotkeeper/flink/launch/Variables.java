package io.slotkeeper.flink.launch;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.configuration.ResourceManagerOptions;

/** The environment of a Flink process: the launcher's variables, and those that Flink's options add. */
public final class Variables {
    public static final String NAME = "[A-Za-z_][A-Za-z0-9_]*";

    private static final String RESERVED = "SLOTKEEPER_.*|CLASSPATH|CUDA_VISIBLE_DEVICES";
    private static final String BUILT_IN_PLUGINS = "ENABLE_BUILT_IN_PLUGINS";
    private static final List<String> JVM_OPTIONS = List.of("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS");
    /** The options that Flink's scripts read for a variable that is not set. */
    private static final Map<String, String> OPTIONS = Map.of(
            "ROOT_LOG_LEVEL", "env.log.level",
            "MAX_LOG_FILE_NUMBER", "env.log.max",
            "HADOOP_CONF_DIR", "env.hadoop.conf.dir",
            "YARN_CONF_DIR", "env.yarn.conf.dir",
            "HBASE_CONF_DIR", "env.hbase.conf.dir");

    private final Map<String, String> added = new TreeMap<>();
    private final boolean isController;
    private final boolean runsFlink;

    public Variables(Launch launch) throws IOException {
        Configuration configuration = launch.configuration;
        isController = launch.role == Launch.Role.CONTROLLER;
        runsFlink = launch.runsFlink();
        added.putAll(given(configuration, launch.role == Launch.Role.TASKMANAGER
                ? ResourceManagerOptions.CONTAINERIZED_TASK_MANAGER_ENV_PREFIX
                : ResourceManagerOptions.CONTAINERIZED_MASTER_ENV_PREFIX));
        added.putAll(new PrivateFiles(Launch.scratchDirectory()).variables);

        OPTIONS.forEach((name, key) -> setDefault(name, configuration.getString(key, "")));
        setDefault("FLINK_LOG_DIR", Launch.workingDirectory().toString());
        setDefault("FLINK_LOG_PREFIX", Launch.workingDirectory().resolve("flink").toString());
        setDefault("HOSTNAME", Files.readAllLines(Path.of("/proc/sys/kernel/hostname")).get(0));
        findFolder("HADOOP_CONF_DIR", get("HADOOP_HOME"), "etc/hadoop");
        findFolder("HADOOP_CONF_DIR", get("HADOOP_HOME"), "conf");
        if (get("HADOOP_CLASSPATH").isEmpty()) {
            findFolder("HADOOP_CONF_DIR", "/etc/hadoop", "conf");
        }
        findFolder("HBASE_CONF_DIR", get("HBASE_HOME"), "conf");
        findFolder("HBASE_CONF_DIR", "/etc/hbase", "conf");
        chooseJava(configuration.getString("env.java.home", ""));
        if (configuration.contains(Options.IMAGE) && !isController && !get(BUILT_IN_PLUGINS).isBlank()) {
            enableBuiltInPlugins();
        }
        if (configuration.contains(Options.IMAGE) && runsFlink) {
            preloadWithJemalloc(Path.of("/usr/lib"), System.getProperty("os.arch"), this::get)
                    .ifPresent(libraries -> added.put("LD_PRELOAD", libraries));
        }
    }

    /**
     * The value of LD_PRELOAD, if the entrypoint of Flink's official image would change it. With glibc's allocator,
     * RocksDB's memory grows until the process is killed (FLINK-19125).
     */
    static Optional<String> preloadWithJemalloc(Path libraries, String architecture, UnaryOperator<String> variables) {
        Path jemalloc = libraries.resolve(architecture.replace("amd64", "x86_64") + "-linux-gnu/libjemalloc.so");
        boolean isWanted = List.of("", "false").contains(variables.apply("DISABLE_JEMALLOC"));
        if (!isWanted || !Files.isRegularFile(jemalloc)) {
            return Optional.empty();
        }

        String given = variables.apply("LD_PRELOAD");
        return Optional.of(given.isEmpty() ? jemalloc.toString() : given + ":" + jemalloc);
    }

    /** Does what the entrypoint of Flink's official image does with this variable. */
    private void enableBuiltInPlugins() throws IOException {
        Path plugins = Files.createTempDirectory(Launch.scratchDirectory(), "plugins");
        for (Path installed : PrivateFiles.list(Path.of(get("FLINK_PLUGINS_DIR")))) {
            Files.createSymbolicLink(plugins.resolve(installed.getFileName()), installed);
        }

        for (String name : get(BUILT_IN_PLUGINS).strip().split("[;\\s]+")) {
            Path jar = Path.of(get("FLINK_OPT_DIR"), name);
            if (!Files.isRegularFile(jar)) {
                refuse(BUILT_IN_PLUGINS + ": the image has no " + jar + ".");
            }
            Files.createSymbolicLink(Files.createTempDirectory(plugins, "built-in").resolve(jar.getFileName()), jar);
        }
        added.put("FLINK_PLUGINS_DIR", plugins.toString());
    }

    /** Empty if the variable is not set. */
    public String get(String name) {
        return added.getOrDefault(name, System.getenv().getOrDefault(name, ""));
    }

    /** The text of the variables from which every JVM takes options. The controller does not get them. */
    public String implicitJvmOptions() {
        return JVM_OPTIONS.stream().map(this::get).collect(Collectors.joining(" "));
    }

    /** Writes the commands with which {@code flink/launch} sets the variables. */
    public void write(Path file) throws IOException {
        List<String> lines = new ArrayList<>();
        added.forEach((name, value) -> lines.add("export " + name + "=" + ShellWords.quote(value)));
        if (!runsFlink) {
            lines.add("unset " + String.join(" ", JVM_OPTIONS));
        }
        // A value from `config.yaml` may be a secret.
        Files.deleteIfExists(file);
        Files.createFile(file, PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rw-------")));
        Files.write(file, lines);
    }

    private Map<String, String> given(Configuration configuration, String prefix) {
        Map<String, String> given = new TreeMap<>();
        for (String key : configuration.keySet()) {
            if (!key.startsWith(prefix)) {
                continue;
            }
            String name = key.substring(prefix.length());
            // The command line warns of the other names.
            if (name.matches(NAME) && !name.matches(RESERVED)) {
                given.put(name, configuration.getString(key, ""));
            }
        }
        return given;
    }

    private void chooseJava(String home) {
        if (home.isEmpty()) {
            return;
        }
        if (Files.isExecutable(Path.of(home, "bin/java"))) {
            added.put("JAVA_HOME", home);
        } else {
            refuse("env.java.home: `" + home + "` has no bin/java on this machine.");
        }
    }

    /** The controller starts in spite of a bad option, because it reports the failure of the JobManager. */
    private void refuse(String problem) {
        if (!isController) {
            throw new IllegalConfigurationException(problem);
        }
    }

    private void findFolder(String name, String parent, String child) {
        if (!parent.isEmpty() && Files.isDirectory(Path.of(parent, child))) {
            setDefault(name, Path.of(parent, child).toString());
        }
    }

    private void setDefault(String name, String value) {
        if (get(name).isEmpty() && !value.isEmpty()) {
            added.put(name, value);
        }
    }
}
