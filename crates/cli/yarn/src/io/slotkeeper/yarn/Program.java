package io.slotkeeper.yarn;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Map;
import org.apache.commons.io.IOUtils;

/** Runs {@code slotkeeper}, which finds the leader, repeats calls, limits their time and makes certificates. */
final class Program {
    private static final int REFUSED = 1;

    private final String path;
    private final Map<String, String> connection;

    Program(String path, Map<String, String> connection) {
        this.path = path;
        this.connection = connection;
    }

    JsonNode run(String... arguments) throws IOException, InterruptedException {
        ProcessBuilder builder = new ProcessBuilder(path, "--output=json");
        Collections.addAll(builder.command(), arguments);
        builder.environment().keySet().removeIf(name -> name.startsWith("SLOTKEEPER_"));
        builder.environment().putAll(connection);

        Process process = builder.start();
        process.getOutputStream().close();
        try (InputStream stdout = process.getInputStream(); InputStream stderr = process.getErrorStream()) {
            byte[] output = IOUtils.toByteArray(stdout);
            // A hint would name options of a command that the user has not typed.
            String problem = IOUtils.toString(stderr, StandardCharsets.UTF_8).replaceAll("(?m)^error: |^ *hint: .*", "");
            if (process.waitFor() == 0) {
                return Settings.JSON.readTree(output);
            }

            String message = "`slotkeeper " + arguments[0] + " " + arguments[1] + "` has failed: " + problem.trim();
            throw process.exitValue() == REFUSED ? new Refusal(message) : new IOException(message);
        }
    }
}
