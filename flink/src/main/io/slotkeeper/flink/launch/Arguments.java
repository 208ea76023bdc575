package io.slotkeeper.flink.launch;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/** The private file with the arguments after a process's role. Each ends with NUL. */
public final class Arguments {
    private static final String FILE = "flink.arguments";

    private Arguments() {}

    /** An agent of 0.4.0 puts them all on the command line. */
    public static String[] of(String[] commandLine) throws IOException {
        List<String> all = new ArrayList<>(List.of(commandLine));
        Path file = Launch.scratchDirectory().resolve(FILE);
        if (Files.exists(file)) {
            List<String> words = List.of(Files.readString(file).split("\0", -1));
            all.addAll(words.subList(0, words.size() - 1));
        }
        return all.toArray(String[]::new);
    }

    public static void write(Path scratch, Map<String, String> options) throws IOException {
        StringBuilder text = new StringBuilder();
        options.forEach((key, value) -> text.append(key).append('=').append(value).append('\0'));
        Files.writeString(scratch.resolve(FILE), text);
    }
}
