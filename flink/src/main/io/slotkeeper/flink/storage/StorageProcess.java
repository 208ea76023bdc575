package io.slotkeeper.flink.storage;

import io.slotkeeper.flink.launch.Arguments;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.PrivateFiles;
import io.slotkeeper.flink.resourcemanager.JobReport;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Base64;
import java.util.HashMap;
import java.util.Map;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.core.plugin.PluginUtils;
import org.apache.flink.runtime.security.SecurityConfiguration;
import org.apache.flink.runtime.security.SecurityUtils;
import org.apache.flink.util.FileUtils;
import org.apache.flink.util.InstantiationUtil;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A child of the controller with the files, variables, JVM properties and Kerberos login of one version.
 *
 * <p>Each call and each answer is one line with a serialized object. Both ends run the same plug-in.
 */
public final class StorageProcess {
    private static final Logger LOG = LoggerFactory.getLogger(StorageProcess.class);
    /** Tells an answer from the lines of the child's log. */
    private static final String ANSWER = "slotkeeper-answer ";
    private static final String ENVIRONMENT = "launcher-environment";

    private final Path folder;
    private final Process process;
    private final BufferedReader output;

    StorageProcess(Configuration configuration, Map<String, String> options) throws IOException {
        Path files = VersionFolder.of(configuration, configuration.get(Options.PRIVATE_DIR)).resolve(PrivateFiles.FOLDER);
        folder = Files.createTempDirectory(Launch.scratchDirectory(), "storage");
        Files.createSymbolicLink(folder.resolve(PrivateFiles.FOLDER), files);
        Arguments.write(folder, options);

        ProcessBuilder builder = new ProcessBuilder("sh", "-c", script(), "flink-launch", Launch.Role.STORAGE.word());
        builder.environment().clear();
        builder.environment().putAll(StorageProcess.<Map<String, String>>decode(Files.readString(environmentFile())));
        builder.environment().put("SLOTKEEPER_SCRATCH_DIR", folder.toString());
        builder.directory(Files.createDirectory(folder.resolve("cwd")).toFile());
        process = builder.redirectErrorStream(true).start();
        output = new BufferedReader(new InputStreamReader(process.getInputStream(), StandardCharsets.UTF_8));
    }

    /** Keeps the launcher's variables, before the controller's own options change them. */
    public static void saveEnvironment() throws IOException {
        Files.createFile(environmentFile(),
                PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rw-------")));
        Files.writeString(environmentFile(), encode(new HashMap<>(System.getenv())));
    }

    private static Path environmentFile() {
        return Launch.scratchDirectory().resolve(ENVIRONMENT);
    }

    private static String script() throws IOException {
        try (InputStream in = StorageProcess.class.getResourceAsStream("launch")) {
            return new String(in.readAllBytes(), StandardCharsets.UTF_8);
        }
    }

    /** Blocks until the child answers or ends. */
    <T> T call(Storage.Call<T> call) throws IOException {
        PrintStream input = new PrintStream(process.getOutputStream(), true, StandardCharsets.UTF_8);
        input.println(encode(call));

        String lastWords = "";
        for (String line = output.readLine(); line != null; line = output.readLine()) {
            if (line.startsWith(ANSWER)) {
                Tuple2<T, String> answer = decode(line.substring(ANSWER.length()));
                if (answer.f1 != null) {
                    throw new IOException(answer.f1);
                }
                return answer.f0;
            }
            if (!line.isBlank() && !line.contains(" INFO ")) {
                LOG.info("{}", line);
                lastWords = line;
            }
        }
        throw new IOException(JobReport.rootCause("the process for the storage has ended: " + lastWords));
    }

    void end() {
        process.descendants().forEach(ProcessHandle::destroyForcibly);
        process.destroyForcibly().onExit().thenRun(() -> FileUtils.deleteDirectoryQuietly(folder.toFile()));
    }

    /** The child's side. It exits when the controller does. */
    public static void serve(Configuration configuration) throws Exception {
        FileSystem.initialize(configuration, PluginUtils.createPluginManagerFromRootFolder(configuration));
        SecurityUtils.install(new SecurityConfiguration(configuration));

        BufferedReader calls = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = calls.readLine(); line != null; line = calls.readLine()) {
            Storage.Call<?> call = decode(line);
            Tuple2<Object, String> answer = new Tuple2<>();
            try {
                answer.f0 = SecurityUtils.getInstalledContext().runSecured(call::run);
            } catch (Exception | LinkageError error) {
                LOG.warn("The call failed.", error);
                answer.f1 = Storage.describe(error);
            }
            System.out.println("\n" + ANSWER + encode(answer));
        }
        System.exit(0);
    }

    private static String encode(Object value) throws IOException {
        return Base64.getEncoder().encodeToString(InstantiationUtil.serializeObject(value));
    }

    private static <T> T decode(String text) throws IOException {
        try {
            return InstantiationUtil.deserializeObject(Base64.getDecoder().decode(text), Storage.class.getClassLoader());
        } catch (ClassNotFoundException | IllegalArgumentException error) {
            throw new IOException(error);
        }
    }
}
