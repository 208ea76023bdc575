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

    /** The command line, followed by the arguments in the file. */
    public static String[] of(String[] commandLine) throws IOException {
        List<String> words = List.of(Files.readString(Launch.scratchDirectory().resolve(FILE)).split("\0", -1));
        List<String> all = new ArrayList<>(List.of(commandLine));
        all.addAll(words.subList(0, words.size() - 1));
        return all.toArray(String[]::new);
    }

    public static void write(Path scratch, Map<String, String> options) throws IOException {
        StringBuilder text = new StringBuilder();
        options.forEach((key, value) -> text.append(key).append('=').append(value).append('\0'));
        Files.writeString(scratch.resolve(FILE), text);
    }
}
