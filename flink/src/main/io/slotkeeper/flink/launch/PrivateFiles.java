package io.slotkeeper.flink.launch;

import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesUtils;

/** The {@code files} and {@code env_files} of a version. They are in a scratch directory, which no client can read. */
public final class PrivateFiles {
    public static final String FOLDER = ".slotkeeper-private";

    private static final Pattern REFERENCE = Pattern.compile("\\$\\{env:(" + Variables.NAME + ")}");
    /** The options whose files are also read from another working directory. */
    private static final String PATH_OPTIONS = "security\\..*\\.(keystore|truststore|keytab)";

    private final Path files;
    final Map<String, String> variables = new TreeMap<>();

    public PrivateFiles(Path scratch) throws IOException {
        files = scratch.resolve(FOLDER).resolve("files");
        for (Path file : list(files.resolveSibling("env"))) {
            variables.put(file.getFileName().toString(), Files.readString(file));
        }
    }

    /** Makes the files appear in this process's working directory. */
    public void link() throws IOException {
        if (!Files.isDirectory(files.getParent())) {
            throw new IOException("This process has not got `files` and `env_files`; upgrade all agents.");
        }

        for (Path file : list(files)) {
            Path link = Launch.workingDirectory().resolve(file.getFileName());
            Files.deleteIfExists(link);
            Files.createSymbolicLink(link, file);
        }
    }

    /** Fills in each reference to a variable of {@code env_files}, and the paths of key stores. */
    public void applyTo(Configuration configuration) {
        for (String key : configuration.keySet()) {
            String given = configuration.getString(key, "");
            String value = REFERENCE.matcher(given)
                    .replaceAll(found -> Matcher.quoteReplacement(variables.getOrDefault(found.group(1), found.group())));
            if (key.matches(PATH_OPTIONS) && Files.isRegularFile(files.resolve(value))) {
                value = files.resolve(value).toString();
            }

            if (!value.equals(given)) {
                configuration.setString(key, value);
            }
        }
    }

    /** Flink stores a job's plan, with the secrets in its options and operators, in this run's folder. */
    public static void closeRecoveryFolder(Configuration configuration) throws IOException {
        URI folder = HighAvailabilityServicesUtils.getClusterHighAvailableStoragePath(configuration).toUri();
        if (configuration.contains(Options.PRIVATE_DIR) && "file".equals(folder.getScheme())) {
            Path path = Path.of(folder.getPath());
            Files.createDirectories(path.getParent());
            Files.createDirectories(
                    path, PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
        }
    }

    /** Empty if there is no such folder. */
    static List<Path> list(Path folder) throws IOException {
        try (Stream<Path> entries = Files.isDirectory(folder) ? Files.list(folder) : Stream.empty()) {
            return entries.collect(Collectors.toList());
        }
    }
}
