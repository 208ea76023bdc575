package io.slotkeeper.flink.launch;

import io.slotkeeper.flink.PythonRunner;
import java.io.File;
import java.io.FileInputStream;
import java.io.InputStream;
import java.net.URISyntaxException;
import java.net.URL;
import java.nio.file.FileVisitOption;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.apache.flink.client.cli.ArtifactFetchOptions;
import org.apache.flink.client.deployment.application.ApplicationConfiguration;
import org.apache.flink.client.program.PackagedProgram;
import org.apache.flink.client.program.PackagedProgramUtils;
import org.apache.flink.client.program.artifact.ArtifactFetchManager;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.configuration.PipelineOptions;

/** Fetches and loads an application: a jar, a Python file or an SQL file, with its further jars. */
public final class Program {
    /** A name, because the plug-in has this class only where Flink has the Table API. */
    private static final String SQL_RUNNER = "io.slotkeeper.flink.SqlRunner";
    /** A JobManager has one program, and Flink gives the HA services no way to it. */
    private static volatile ClassLoader userCode;

    public final PackagedProgram packaged;

    private final Configuration configuration;
    private final List<URL> furtherJars = new ArrayList<>();
    private int fetched;

    public Program(Launch launch) throws Exception {
        configuration = launch.configuration;
        File jar = null;
        String mainClass = configuration.get(Options.APPLICATION_CLASS);
        List<String> arguments = new ArrayList<>(List.of(launch.programArguments));
        if (configuration.contains(Options.APPLICATION_SQL)) {
            if (Program.class.getResource("/io/slotkeeper/flink/SqlRunner.class") == null) {
                throw new IllegalConfigurationException("SQL needs Flink's flink-table jars in lib/. "
                        + "Add them, and run `slotkeeper flink install`.");
            }
            mainClass = SQL_RUNNER;
            arguments.add(0, fetch(configuration.get(Options.APPLICATION_SQL)).getPath());
        } else if (configuration.contains(Options.APPLICATION_PYTHON)) {
            mainClass = PythonRunner.class.getName();
            jar = pythonJar();
            arguments.addAll(0, List.of("-py", fetch(configuration.get(Options.APPLICATION_PYTHON)).getPath(), "--"));
        } else if (PackagedProgramUtils.isPython(mainClass) || PackagedProgramUtils.isPython(launch.programArguments)) {
            mainClass = PackagedProgramUtils.getPythonDriverClassName();
            jar = pythonJar();
        } else {
            jar = fetch(configuration.get(Options.APPLICATION_JAR));
        }
        String[] words = arguments.toArray(String[]::new);
        new ApplicationConfiguration(words, mainClass).applyToConfiguration(configuration);
        findFurtherJars();
        List<URL> classPath = new ArrayList<>(furtherJars);
        for (String entry : list(PipelineOptions.CLASSPATHS)) {
            classPath.add(PackagedProgramUtils.resolveURI(entry).toURL());
        }
        packaged = PackagedProgram.newBuilder()
                .setJarFile(jar)
                .setEntryPointClassName(mainClass)
                .setArguments(words)
                .setUserClassPaths(classPath)
                .setConfiguration(configuration)
                .build();
        userCode = packaged.getUserCodeClassLoader();
    }

    public static ClassLoader userCode() {
        return userCode;
    }

    /** Makes Flink send the further jars to the TaskManagers, which cannot read this machine's paths. */
    public void shipFurtherJars() {
        List<String> jars = list(PipelineOptions.JARS);
        List<String> classPath = list(PipelineOptions.CLASSPATHS);
        for (URL jar : furtherJars) {
            jars.add(jar.toString());
            classPath.remove(jar.toString());
        }
        configuration.set(PipelineOptions.JARS, jars);
        configuration.set(PipelineOptions.CLASSPATHS, classPath);
    }

    private static File pythonJar() throws URISyntaxException {
        return new File(PackagedProgramUtils.getPythonJar().toURI());
    }

    private void findFurtherJars() throws Exception {
        for (String location : list(ArtifactFetchOptions.ARTIFACT_LIST)) {
            furtherJars.add(fetch(location).toURI().toURL());
        }
        Path folder = Path.of(System.getenv("FLINK_HOME"), "usrlib");
        if (Files.isDirectory(folder)) {
            try (Stream<Path> files = Files.walk(folder, FileVisitOption.FOLLOW_LINKS)) {
                for (Path jar : files.filter(file -> file.toString().endsWith(".jar")).sorted().toArray(Path[]::new)) {
                    furtherJars.add(jar.toUri().toURL());
                }
            }
        }
    }

    /** Each file gets its own folder, because Flink takes two files of one name for the same. */
    private File fetch(String location) throws Exception {
        Path folder = Files.createDirectories(Launch.scratchDirectory().resolve("application/" + fetched++));
        // Flink's fetcher refuses a path that is not a valid URI, such as one with a space.
        if (location.startsWith("/")) {
            Path file = Path.of(location);
            try (InputStream content = new FileInputStream(location)) {
                Files.copy(content, folder.resolve(file.getFileName()));
            }
            return folder.resolve(file.getFileName()).toFile();
        }
        return new ArtifactFetchManager(configuration, folder.toString()).fetchArtifacts(location, List.of()).getJobJar();
    }

    private List<String> list(ConfigOption<List<String>> option) {
        return new ArrayList<>(configuration.getOptional(option).orElse(List.of()));
    }
}
