package io.slotkeeper.flink;

import io.slotkeeper.flink.sql.SqlStatement;
import io.slotkeeper.flink.sql.SqlVariables;
import java.io.IOException;
import java.nio.charset.CharacterCodingException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.ResultKind;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;
import org.apache.flink.table.api.internal.TableEnvironmentInternal;
import org.apache.flink.table.operations.ModifyOperation;
import org.apache.flink.table.operations.Operation;
import org.apache.flink.table.operations.QueryOperation;
import org.apache.flink.table.operations.StatementSetOperation;
import org.apache.flink.util.ExceptionUtils;
import org.apache.flink.util.FlinkException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The main class of an SQL application. It runs a file's statements in order, and its INSERTs as one job. */
public final class SqlRunner {
    private static final Logger LOG = LoggerFactory.getLogger(SqlRunner.class);
    /** These two are read here, because some options must be known before Flink's parser exists. */
    private static final Pattern SET = Pattern.compile("(?is)SET\\s*'([^']+)'\\s*=\\s*'((?:[^']++|'')*+)'");
    private static final Pattern RESET = Pattern.compile("(?is)RESET\\s*'([^']+)'");
    private static final Set<String> RECOVERY_PATH = Set.of("execution.state-recovery.path", "execution.savepoint.path");

    private final List<ModifyOperation> inserts = new ArrayList<>();
    private final List<String> insertLines = new ArrayList<>();
    private final SqlVariables variables = new SqlVariables(System.getenv());
    private Configuration options = new Configuration();
    private TableEnvironmentInternal tables;
    private boolean hasJob;

    private SqlRunner() {}

    /** Takes the path of the file. */
    public static void main(String[] arguments) throws IOException {
        if (arguments.length != 1) {
            throw new IllegalArgumentException("An SQL application takes no arguments.");
        }
        SqlRunner runner = new SqlRunner();
        for (SqlStatement statement : SqlStatement.split(read(Path.of(arguments[0])))) {
            runner.at(String.valueOf(statement.line), () -> runner.run(statement));
        }
        if (!runner.inserts.isEmpty()) {
            runner.at(String.join(" or ", runner.insertLines), () ->
                    runner.tables.executeInternal(runner.inserts));
        } else if (!runner.hasJob) {
            throw new IllegalArgumentException("The SQL file starts no job: it has no INSERT.");
        }
    }

    private static String read(Path file) throws IOException {
        if (Files.size(file) > SqlStatement.FILE_BYTES_MAX) {
            throw new IllegalArgumentException("An SQL file has at most 1 MiB.");
        }
        try {
            return Files.readString(file);
        } catch (CharacterCodingException error) {
            throw new IllegalArgumentException("The SQL file is not UTF-8.");
        }
    }

    private void run(SqlStatement statement) {
        String text = variables.expand(statement.text);
        Matcher set = SET.matcher(text);
        Matcher reset = RESET.matcher(text);
        if (set.matches()) {
            if (RECOVERY_PATH.contains(set.group(1))) {
                throw new IllegalArgumentException("every upgrade would go back to this path; use `from_savepoint`.");
            }
            options.setString(set.group(1), set.group(2).replace("''", "'"));
        } else if (reset.matches()) {
            options.removeKey(reset.group(1));
        } else if (text.matches("(?is)(RE)?SET\\b.*")) {
            throw new IllegalArgumentException("write SET 'key' = 'value' or RESET 'key'.");
        } else if (!text.matches("(?i)BEGIN\\s+STATEMENT\\s+SET|END")) {
            if (tables == null) {
                tables = (TableEnvironmentInternal) TableEnvironment.create(options);
                options = tables.getConfig().getConfiguration();
            }
            // With these line breaks, Flink's own messages name the lines of the file.
            for (Operation operation : tables.getParser().parse("\n".repeat(statement.line - 1) + text)) {
                run(operation, statement.line);
            }
        }
    }

    private void run(Operation operation, int line) {
        if (operation instanceof StatementSetOperation) {
            inserts.addAll(((StatementSetOperation) operation).getOperations());
            insertLines.add(String.valueOf(line));
        } else if (operation instanceof ModifyOperation) {
            inserts.add((ModifyOperation) operation);
            insertLines.add(String.valueOf(line));
        } else if (operation instanceof QueryOperation) {
            throw new IllegalArgumentException("no client reads the rows of a query; use INSERT INTO.");
        } else {
            TableResult result = tables.executeInternal(operation);
            if (result.getJobClient().isPresent()) {
                hasJob = true;
            } else if (result.getResultKind() == ResultKind.SUCCESS_WITH_CONTENT) {
                result.print();
            }
        }
    }

    /** The status shows only the first line of the innermost exception, so the new one has no cause. */
    private void at(String line, Runnable step) {
        try {
            step.run();
        } catch (RuntimeException error) {
            // Flink examines the causes of a failed submission, such as that of a job that has already ended.
            if (ExceptionUtils.findThrowable(error, FlinkException.class).isPresent()) {
                throw error;
            }
            LOG.error("The SQL at line {} failed. {}", line,
                    variables.hide(ExceptionUtils.stringifyException(error)));
            Throwable root = error;
            while (root.getCause() != null) {
                root = root.getCause();
            }
            boolean isPlain = root == error || root.getClass().getName().startsWith("org.apache.");
            String problem = isPlain && root.getMessage() != null ? root.getMessage() : root.toString();
            throw new IllegalArgumentException(
                    "SQL at line " + line + ": " + variables.hide(problem).replaceAll("\\s+", " "));
        }
    }
}
