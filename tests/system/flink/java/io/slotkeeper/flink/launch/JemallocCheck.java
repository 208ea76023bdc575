package io.slotkeeper.flink.launch;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;

/** Checks that an image gets its jemalloc by the rules of the official entrypoint. */
public final class JemallocCheck {
    private static final String UNCHANGED = "unchanged";

    private JemallocCheck() {}

    /** The argument is a folder that stands for /usr/lib. */
    public static void main(String[] arguments) throws IOException {
        Path libraries = Path.of(arguments[0]);
        Path folder = Files.createDirectory(libraries.resolve("x86_64-linux-gnu"));
        expect(UNCHANGED, libraries, "amd64", Map.of());

        String jemalloc = Files.createFile(folder.resolve("libjemalloc.so")).toString();
        expect(jemalloc, libraries, "amd64", Map.of());
        expect(jemalloc, libraries, "amd64", Map.of("DISABLE_JEMALLOC", "false"));
        expect("own.so:" + jemalloc, libraries, "amd64", Map.of("LD_PRELOAD", "own.so"));
        expect(UNCHANGED, libraries, "amd64", Map.of("DISABLE_JEMALLOC", "true"));
        expect(UNCHANGED, libraries, "amd64", Map.of("DISABLE_JEMALLOC", "1"));
        expect(UNCHANGED, libraries, "aarch64", Map.of());
    }

    private static void expect(String expected, Path libraries, String architecture, Map<String, String> variables) {
        String found = Variables.preloadWithJemalloc(libraries, architecture, name -> variables.getOrDefault(name, ""))
                .orElse(UNCHANGED);
        if (!found.equals(expected)) {
            throw new AssertionError(architecture + " with " + variables + ": " + found + ", not " + expected);
        }
    }
}
