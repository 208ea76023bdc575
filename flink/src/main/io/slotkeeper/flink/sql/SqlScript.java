package io.slotkeeper.flink.sql;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;

/**
 * Divides an SQL file into jobs that give the result of Flink's SQL client, or refuses the file before anything runs.
 *
 * <p>The client starts a job for each INSERT, and waits for it only with {@code table.dml-sync}. INSERTs whose jobs
 * would run together become one job here, because a highly available application can have only one streaming job.
 */
public final class SqlScript {
    public static final String MODE = "execution.runtime-mode";

    static final String DEFINES_TABLE = "(create( or replace)?|replace)( temporary)? table";

    private static final String SYNC = "table.dml-sync";
    private static final Set<String> RECOVERY_PATH = Set.of("execution.state-recovery.path", "execution.savepoint.path");
    private static final String QUERY = "(execute )?(select|with|values|table|\\()";
    private static final String INSERT = "(execute )?(insert|upsert|statement set)";
    /** Flink cannot put these into one job with an INSERT. */
    private static final String OWN_JOB = "(execute )?(delete|update)|execute plan|compile and execute|analyze";
    private static final String OF_CLIENT = "show jobs|(stop|desc|describe) job|remove jar|help|clear"
            + "|(create( or alter)?|alter|drop) materialized table";
    /** Flink has resolved the names of the earlier INSERTs, so these statements do not affect them. */
    private static final String INDEPENDENT = "create (?!or )\\S+|drop( temporary)? view|use|add jar|load module"
            + "|show|desc|describe|explain|compile plan";

    /** What one statement or statement set reads and writes. */
    private static final class Access {
        int line;
        final Set<String> read = new HashSet<>();
        final Set<String> written = new HashSet<>();
        final Set<String> overwritten = new HashSet<>();
        final Set<String> created = new HashSet<>();

        boolean disturbs(Access other) {
            return !Collections.disjoint(written, other.read) || !Collections.disjoint(overwritten, other.written);
        }
    }

    /** The statements of each part run in order. Its INSERTs start as one job after its last statement. */
    public final List<List<SqlStatement>> parts = new ArrayList<>(List.of(new ArrayList<>()));
    /** The value of {@link #MODE} for all jobs, or null if the file was not examined. */
    public String mode;
    /** The line of a statement that deletes stored rows, or 0. */
    public int deletingLine;

    private final Map<String, String> defaults;
    private final Map<String, String> options;
    private final String flinkVersion;
    private final SqlTables tables = new SqlTables();
    /** The INSERTs of the last part. */
    private final List<Access> open = new ArrayList<>();
    /** The INSERTs for which the client would not wait. */
    private final List<Access> unawaited = new ArrayList<>();
    /** Why a later INSERT cannot join the last job, or null before the first job. */
    private String separation;
    private boolean hasCatalog;

    private SqlScript(Map<String, String> defaults, String flinkVersion) {
        this.defaults = defaults;
        this.flinkVersion = flinkVersion;
        options = new HashMap<>(defaults);
    }

    /** Throws {@link IllegalArgumentException} for a refusal. {@code defaults} are the application's Flink options. */
    public static SqlScript divide(List<SqlStatement> statements, Map<String, String> defaults, String flinkVersion) {
        SqlScript script = new SqlScript(defaults, flinkVersion);
        for (Iterator<SqlStatement> rest = statements.iterator(); rest.hasNext(); ) {
            SqlStatement statement = rest.next();
            if (statement.startsWith("quit|exit")) {
                break;
            } else if (statement.startsWith("begin statement set")) {
                script.addJob(membersOf(statement, rest));
            } else {
                script.add(statement);
            }
        }
        return script;
    }

    /** One part, as in release 0.6.0. The state of a job that it has started belongs to this plan. */
    public static SqlScript undivided(List<SqlStatement> statements) {
        SqlScript script = new SqlScript(Map.of(), "");
        statements.stream().filter(statement -> !statement.startsWith("begin statement set|end"))
                .forEach(script.parts.get(0)::add);
        return script;
    }

    public boolean isBatch() {
        return "batch".equals(mode);
    }

    private static List<SqlStatement> membersOf(SqlStatement begin, Iterator<SqlStatement> rest) {
        List<SqlStatement> members = new ArrayList<>();
        while (rest.hasNext()) {
            SqlStatement statement = rest.next();
            if (statement.startsWith("end")) {
                return members;
            } else if (!isInsert(statement)) {
                throw statement.refusal("a statement set can contain only INSERT and CREATE TABLE AS.");
            }
            members.add(statement);
        }
        throw begin.refusal("the statement set has no END.");
    }

    private static boolean isInsert(SqlStatement statement) {
        return statement.startsWith(INSERT) || statement.startsWith(DEFINES_TABLE) && statement.hasOuterWord("as");
    }

    private void add(SqlStatement statement) {
        if (statement.startsWith(QUERY)) {
            throw statement.refusal("no client reads the rows of a query; use INSERT INTO.");
        } else if (statement.startsWith(OF_CLIENT)) {
            throw statement.refusal("only Flink's SQL client and gateway have this statement.");
        } else if (statement.startsWith("end")) {
            throw statement.refusal("END has no BEGIN STATEMENT SET.");
        }

        noteDeletion(statement);
        if (isInsert(statement)) {
            addJob(List.of(statement));
        } else if (statement.startsWith(OWN_JOB)) {
            String reason = "the statement at line " + statement.line + " needs a job of its own";
            endJob(reason);
            addJob(List.of(statement));
            endJob(reason);
        } else {
            boolean affectsJob = statement.startsWith("set|reset") ? changesOption(statement) : affectsJob(statement);
            if (affectsJob) {
                endJob("the statement at line " + statement.line + " must take effect between the two");
            }
            tables.note(statement);
            parts.get(parts.size() - 1).add(statement);
        }
    }

    /** The default catalog is in memory, so dropping one of its tables deletes no row. */
    private void noteDeletion(SqlStatement statement) {
        hasCatalog |= statement.startsWith("(create|use) catalog");
        if (statement.startsWith("truncate|(execute )?delete")
                || hasCatalog && statement.startsWith("drop (table|database)|(create or )?replace table")) {
            deletingLine = statement.line;
        }
    }

    /** Follows a SET or RESET. Returns whether a job could give another result afterwards. */
    private boolean changesOption(SqlStatement statement) {
        SqlStatement.Option option = statement.option()
                .orElseThrow(() -> statement.refusal("write SET 'key' = 'value' or RESET 'key'."));
        if (option.value != null && RECOVERY_PATH.contains(option.key)) {
            throw statement.refusal("every upgrade would go back to this path; use `from_savepoint`.");
        }

        String value = option.value != null ? option.value : defaults.getOrDefault(option.key, "");
        boolean isSame = value.equals(options.getOrDefault(option.key, ""));
        options.put(option.key, value);
        return !isSame && !option.key.matches("pipeline\\.name|sql-client\\..*");
    }

    private boolean affectsJob(SqlStatement statement) {
        Set<String> target = tables.targetOf(statement.words());
        // Flink's planner takes two tables of one name in one job for the same table.
        if (statement.startsWith("drop( temporary)? table|create temporary (table|view)")
                && open.stream().anyMatch(job -> !Collections.disjoint(job.read, target)
                        || !Collections.disjoint(job.written, target))) {
            return true;
        }
        return !statement.startsWith(INDEPENDENT + "|drop( temporary)? table")
                || needsCreation(target) || needsCreation(tables.sourcesOf(statement.words()));
    }

    /** CREATE TABLE AS creates its table when its job starts. */
    private boolean needsCreation(Set<String> places) {
        return open.stream().anyMatch(job -> !Collections.disjoint(job.created, places));
    }

    private void addJob(List<SqlStatement> members) {
        if (members.isEmpty()) {
            return;
        }
        SqlStatement first = members.get(0);
        if (members.stream().anyMatch(member -> member.startsWith("(create or )?replace"))) {
            endJob("REPLACE TABLE drops a table first");
        }

        Access access = accessOf(members);
        checkMode(first);
        checkOrder(first, access);
        if (needsCreation(access.read) || needsCreation(access.written)) {
            endJob("it uses the table of an earlier CREATE TABLE AS");
        }
        if (open.isEmpty() && separation != null) {
            checkFurtherJob(first);
        }

        parts.get(parts.size() - 1).addAll(members);
        open.add(access);
        if (options.getOrDefault(SYNC, "").equalsIgnoreCase("true")) {
            endJob("`" + SYNC + "` makes it wait for line " + first.line);
        } else {
            unawaited.add(access);
        }
    }

    private Access accessOf(List<SqlStatement> members) {
        Access access = new Access();
        access.line = members.get(0).line;
        for (SqlStatement member : members) {
            tables.note(member);
            for (List<String> words : member.innerWords()) {
                Set<String> target = tables.targetOf(words);
                access.read.addAll(tables.sourcesOf(words));
                access.written.addAll(target);
                if (!words.contains("insert") && words.contains("table")) {
                    access.created.addAll(target);
                } else if (!words.contains("into")) {
                    access.overwritten.addAll(target);
                }
            }
        }
        return access;
    }

    private void checkMode(SqlStatement statement) {
        String given = options.getOrDefault(MODE, "").toLowerCase(Locale.ROOT);
        String own = given.isEmpty() ? "streaming" : given;
        if (mode != null && !mode.equals(own)) {
            throw statement.refusal("all jobs of a file need the same `" + MODE + "`; use two applications.");
        }
        mode = own;
    }

    /** Streaming jobs are meant to run together. The result of two such batch jobs would depend on their speed. */
    private void checkOrder(SqlStatement statement, Access access) {
        for (Access earlier : unawaited) {
            if (isBatch() && (earlier.disturbs(access) || access.disturbs(earlier))) {
                throw statement.refusal("this statement and the INSERT at line " + earlier.line + " would run at the "
                        + "same time, and one changes a table of the other; put SET '" + SYNC + "' = 'true' before them.");
            }
        }
    }

    private void checkFurtherJob(SqlStatement statement) {
        String start = "this INSERT needs a second job, because " + separation + ". ";
        if (!isBatch()) {
            throw statement.refusal(start + "An application has only one streaming job; "
                    + "use one statement set, batch mode, or two applications.");
        } else if (flinkVersion.matches("(1|2\\.[012])\\..*")) {
            throw statement.refusal(start + "Flink " + flinkVersion + " allows only one; "
                    + "use Flink 2.3 or later, one statement set, or two applications.");
        }
    }

    private void endJob(String reason) {
        if (!open.isEmpty()) {
            separation = reason;
            open.clear();
            parts.add(new ArrayList<>());
        }
    }
}
