package io.slotkeeper.flink;

import io.slotkeeper.flink.launch.ShellWords;
import io.slotkeeper.flink.sql.SqlStatement;
import io.slotkeeper.flink.sql.SqlVariables;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/** Checks how the plug-in reads JVM options and SQL files. The argument is a file that it may write. */
public final class TextCheck {
    private static final String SINK = "CREATE TABLE t (n INT) WITH ('connector' = 'blackhole');\n";

    private static Path file;

    private TextCheck() {}

    /** Throws at the first difference. */
    public static void main(String[] arguments) throws Exception {
        file = Path.of(arguments[0]);
        words(" -a\n-b='c d' \"e\\\"\\f\" g\\ h ", "-a", "-b=c d", "e\"\\f", "g h");
        words("$TWO -d=${TWO}/x \"$TWO\" $NONE ${NONE:-z}", "-x", "-y", "-d=-x -y/x", "-x -y", "z");
        words("'$TWO' \\$TWO $(date) `date` * # $", "$TWO", "$TWO", "$(date)", "`date`", "*", "#", "$");

        statements("\uFEFF-- it's;\r\na;;\r\n/* ;\r\n \uD83D\uDE00 */ b -- ;", "2 a", "4 b");
        statements("a ';''--' `;` \";\" /*+ h(';') */;\n'x'", "1 a ';''--' `;` \";\" /*+ h(';') */", "2 'x'");
        statements("execute statement set begin a end; b; end;c", "1 execute statement set begin a end; b; end", "1 c");
        statements("a 'STATEMENT SET BEGIN'; b", "1 a 'STATEMENT SET BEGIN'", "1 b");

        SqlVariables variables = new SqlVariables(Map.of("KEY", "it's $1"));
        same(List.of(variables.expand("'${env:KEY}' '${KEY}'"), variables.hide("a it's $1 b it''s $1")),
                "'it''s $1' '${KEY}'", "a ****** b ******");

        refused("-- ${env:ABSENT_A}\nSET 'a' = '${env:ABSENT_B}'",
                "line 2: the variable ABSENT_B is not set");
        refused("-- nothing", "it has no INSERT");
        refused(" ".repeat((1 << 20) + 1), "at most 1 MiB");
        refused("a;\nb 'c;", "line 2: the closing ' is missing");
        refused("\n/*/", "line 2: the closing */ is missing");
        refused("SET a=b", "line 1: write SET 'key'");
        refused("SET 'execution.state-recovery.path' = '/a'", "use `from_savepoint`");
        refused(SINK + "SELECT 1", "line 2: no client reads");
        refused(SINK + "INSERT INTO t\nSELECT FROM", "line 2: ", "line 3, column");
        refused(SINK + "EXECUTE STATEMENT SET BEGIN INSERT INTO t VALUES (1);", "line 2: ", "<EOF>");
        refused(SINK + "\nINSERT INTO t SELECT n FROM absent", "line 3: ", "'absent' not found");
        refused(SINK.replace("blackhole", "absent") + "BEGIN STATEMENT SET;\nINSERT INTO t VALUES (1);\nEND;\n"
                + "EXECUTE STATEMENT SET BEGIN INSERT INTO t VALUES (2); END", "line 3 or 5: ", "'absent'");
    }

    private static void words(String text, String... expected) {
        same(ShellWords.split(text, name -> Map.of("TWO", "-x -y").getOrDefault(name, "")), expected);
    }

    private static void statements(String text, String... expected) {
        same(SqlStatement.split(text).stream().map(one -> one.line + " " + one.text).collect(Collectors.toList()), expected);
    }

    private static void same(List<String> found, String... expected) {
        if (!found.equals(List.of(expected))) {
            throw new AssertionError(found + " is not " + List.of(expected));
        }
    }

    private static void refused(String script, String... parts) throws Exception {
        try {
            SqlRunner.main(new String[] {Files.writeString(file, script).toString()});
        } catch (IllegalArgumentException error) {
            if (List.of(parts).stream().allMatch(error.getMessage()::contains)) {
                return;
            }
            throw error;
        }
        throw new AssertionError("This script ran: " + script);
    }
}
