package io.slotkeeper.flink.launch;

import java.util.ArrayList;
import java.util.List;
import java.util.function.UnaryOperator;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Splits text into words with a shell's quotes and variables. It runs no command and matches no file names. */
public final class ShellWords {
    private static final Pattern VARIABLE =
            Pattern.compile("\\$(?:(" + Variables.NAME + ")|\\{(" + Variables.NAME + ")(?::-([^}]*))?})");

    private ShellWords() {}

    /** {@code variables} gives empty text for a variable that is not set. */
    public static List<String> split(String text, UnaryOperator<String> variables) {
        List<String> words = new ArrayList<>();
        StringBuilder word = new StringBuilder();
        Matcher variable = VARIABLE.matcher(text);
        char quote = 0;
        for (int index = 0; index < text.length(); index++) {
            char next = text.charAt(index);
            if (quote != '\'' && variable.region(index, text.length()).lookingAt()) {
                index = variable.end() - 1;
                String value = variables.apply(variable.group(variable.group(1) == null ? 2 : 1));
                value = value.isEmpty() && variable.group(3) != null ? variable.group(3) : value;
                // A variable that starts a word may hold several options. Inside a word it stays whole.
                if (quote == 0 && word.length() == 0) {
                    words.addAll(List.of(value.split("\\s+", -1)));
                    value = words.remove(words.size() - 1);
                }
                word.append(value);
            } else if (next == '\\' && index + 1 < text.length()
                    && (quote == 0 || quote == '"' && "\"\\$".indexOf(text.charAt(index + 1)) >= 0)) {
                word.append(text.charAt(++index));
            } else if (quote == 0 ? next == '"' || next == '\'' : next == quote) {
                quote = quote == 0 ? next : 0;
            } else if (quote == 0 && Character.isWhitespace(next)) {
                words.add(word.toString());
                word.setLength(0);
            } else {
                word.append(next);
            }
        }
        // The end of the text closes a quote, as in Java's argument files.
        words.add(word.toString());
        words.removeIf(String::isEmpty);
        return words;
    }

    static String quote(String text) {
        return "'" + text.replace("'", "'\\''") + "'";
    }
}
