package io.slotkeeper.flink.sql;

import io.slotkeeper.flink.Refusal;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.stream.Collectors;

/**
 * Compares two SQL files for the sake of their state.
 *
 * <p>Flink names an SQL operator by its position in the job. So a query gets the state of the one that was in
 * its place before, and Flink notices that only if their shapes differ.
 */
public final class SqlChange {
    /** The words with which a query may remember rows: also a call, which may aggregate, or a view. */
    private static final String STATEFUL_WORD = "(?s)\\(|group|join|distinct|order|limit|union|intersect|except|[^']*#.*";
    private static final String STATEMENT_START = "(?s)(execute )?(statement set begin )?";

    /** One INSERT or CREATE TABLE AS. Its words follow the target. */
    private static final class Query {
        int line;
        String target;
        List<String> words;
    }

    private SqlChange() {}

    /** Returns the risk if a query may misread its own state, and throws if one would get another's. */
    public static Optional<String> compare(String oldFile, String newFile) throws Refusal {
        List<Query> before = queriesOf(oldFile);
        List<Query> after = queriesOf(newFile);
        // A query that is unchanged in its place has not moved, even if another one is like it.
        for (int place = Math.min(before.size(), after.size()) - 1; place >= 0; place--) {
            Query old = before.get(place);
            if (old.target.equals(after.get(place).target) && old.words.equals(after.get(place).words)) {
                before.remove(place);
                after.remove(place);
            }
        }
        List<String> changed = new ArrayList<>();
        for (int place = 0; place < Math.min(before.size(), after.size()); place++) {
            Query old = before.get(place);
            Query query = after.get(place);
            if (hasMoved(query, old, before) || hasMoved(old, query, after)) {
                throw new Refusal("the INSERT INTO " + query.target + " at line " + query.line
                        + " would get the state of another query, which wrote to " + old.target
                        + " from this place. Keep the queries in their order and add new ones last, "
                        + "or start without state with `--fresh`");
            }
            if (!old.target.equals(query.target) || !shapeOf(old).equals(shapeOf(query))) {
                changed.add(String.valueOf(query.line));
            }
        }
        if (changed.isEmpty() && before.size() == after.size()) {
            return Optional.empty();
        }
        String risk = changed.isEmpty()
                ? "the number of queries has changed, so Flink may match their state wrongly or not at all"
                : "the query at line " + String.join(", ", changed)
                        + " has changed, and takes over the state of the earlier one if Flink can read it";
        return Optional.of(risk + "; `--fresh` starts without state");
    }

    /** Whether the other file has this query, but in another place than that of its {@code counterpart}. */
    private static boolean hasMoved(Query query, Query counterpart, List<Query> otherFile) {
        return otherFile.stream().filter(other -> other != counterpart).anyMatch(other ->
                other.words.equals(query.words) && !counterpart.words.equals(query.words)
                        || other.target.equals(query.target) && !counterpart.target.equals(query.target));
    }

    /** The words that give the state its meaning. A filter is among them only if the query remembers rows. */
    private static List<String> shapeOf(Query query) {
        List<String> words = query.words;
        int from = words.indexOf("from");
        if (from < 0 || words.lastIndexOf(",") > from || words.stream().anyMatch(word -> word.matches(STATEFUL_WORD))) {
            return words;
        }
        return words.contains("where") ? words.subList(0, words.indexOf("where")) : words;
    }

    private static List<Query> queriesOf(String file) {
        List<Query> queries = new ArrayList<>();
        Map<String, List<String>> views = new HashMap<>();
        for (SqlStatement statement : SqlStatement.split(file)) {
            List<String> words = new ArrayList<>();
            int line = statement.line;
            // A statement set holds several statements.
            for (Matcher token = SqlStatement.TOKEN.matcher(statement.text + ";"); token.find(); ) {
                if (token.group().equalsIgnoreCase("insert") && !words.contains("insert")) {
                    line = statement.line
                            + (int) statement.text.substring(0, token.end()).lines().count() - 1;
                }
                if (token.group().equals(";")) {
                    read(words, line, views).ifPresent(queries::add);
                    words = new ArrayList<>();
                } else {
                    words.add(SqlStatement.wordOf(token.group()));
                }
            }
        }
        return queries;
    }

    /** Notes a view or computed columns, and returns the query of a statement that starts one. */
    private static Optional<Query> read(List<String> words, int line, Map<String, List<String>> views) {
        String start = String.join(" ", words.subList(0, Math.min(words.size(), 12))) + " ";
        int as = find("as", words, 0);
        int toName = start.contains(" if not exists ") ? 4 : 1;
        if (start.matches("(?s)create (temporary )?view .*") && as < words.size()) {
            int name = words.indexOf("view") + toName;
            views.put(words.get(Math.min(name, as)), expand(words.subList(as + 1, words.size()), views));
            return Optional.empty();
        }

        boolean isInsert = start.matches(STATEMENT_START + "insert .*");
        boolean definesTable = start.matches(STATEMENT_START + SqlScript.DEFINES_TABLE + " .*");
        if (definesTable) {
            noteComputedColumns(words, views);
        }
        if (!isInsert && !(definesTable && as < words.size())) {
            return Optional.empty();
        }

        int name = isInsert ? words.indexOf("insert") + 2 : words.indexOf("table") + toName;
        int first = Math.min(name, words.size());
        int end = Math.min(first + 1, words.size());
        while (end + 1 < words.size() && words.get(end).equals(".")) {
            end += 2;
        }
        Query query = new Query();
        query.line = line;
        query.target = String.join("", words.subList(first, end));
        query.words = expand(words.subList(isInsert ? end : as + 1, words.size()), views);
        return Optional.of(query);
    }

    /** A computed column is a part of each query that names it, as a view is. Tables may share such a name. */
    private static void noteComputedColumns(List<String> words, Map<String, List<String>> views) {
        for (int comma = words.indexOf("("); comma > 0 && comma < words.size() && !words.get(comma).equals(")"); ) {
            int end = find(",", words, comma + 1);
            List<String> column = words.subList(comma + 1, end);
            if (column.indexOf("as") == 1) {
                views.computeIfAbsent(column.get(0), name -> new ArrayList<>()).addAll(column);
            }
            comma = end;
        }
    }

    /** The next place of a word outside further brackets, or else the end of the present brackets or of the words. */
    private static int find(String wanted, List<String> words, int from) {
        int depth = 0;
        for (int place = from; place < words.size(); place++) {
            String word = words.get(place);
            if (depth == 0 && (word.equals(wanted) || word.equals(")"))) {
                return place;
            } else if (word.equals("(")) {
                depth++;
            } else if (word.equals(")")) {
                depth--;
            }
        }
        return words.size();
    }

    /** A view stands for a hash of its words, so that views of views stay short. */
    private static List<String> expand(List<String> words, Map<String, List<String>> views) {
        return words.stream()
                .map(word -> views.containsKey(word) ? word + "#" + views.get(word).hashCode() : word)
                .collect(Collectors.toList());
    }
}
