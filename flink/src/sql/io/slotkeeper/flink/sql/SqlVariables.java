package io.slotkeeper.flink.sql;

import io.slotkeeper.flink.launch.Variables;
import java.util.Comparator;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Puts the JobManager's variables into SQL, so that the file holds no secret. */
public final class SqlVariables {
    private static final Pattern REFERENCE = Pattern.compile("\\$\\{env:(" + Variables.NAME + ")}");

    private final Map<String, String> environment;
    /** The longest first, because one value may contain another. */
    private final Set<String> used =
            new TreeSet<>(Comparator.comparingInt(String::length).reversed()
                    .thenComparing(Comparator.naturalOrder()));

    public SqlVariables(Map<String, String> environment) {
        this.environment = environment;
    }

    /** A reference stands inside a quoted text, so the quotes of its value are doubled. */
    public String expand(String statement) {
        return REFERENCE.matcher(statement).replaceAll(reference -> {
            String value = environment.get(reference.group(1));
            if (value == null) {
                throw new IllegalArgumentException("the variable " + reference.group(1)
                        + " is not set; give it to the launcher with `env_files`, or with `env` in the "
                        + "file.");
            }
            String quoted = value.replace("'", "''");
            if (!value.isEmpty()) {
                used.add(value);
                used.add(quoted);
            }
            return Matcher.quoteReplacement(quoted);
        });
    }

    /** Flink's errors quote statements and the options of tables. */
    public String hide(String message) {
        String hidden = message;
        for (String value : used) {
            hidden = hidden.replace(value, "******");
        }
        return hidden;
    }
}
