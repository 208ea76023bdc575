package io.slotkeeper.flink.sql;

import java.util.ArrayList;
import java.util.List;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;

/** One statement of an SQL file, without its comments and its semicolon. */
public final class SqlStatement {
    public static final int FILE_BYTES_MAX = 1 << 20;

    /** The start of a statement that contains semicolons, up to its {@code END}. */
    private static final Pattern SET_START = Pattern.compile("(?i)\\bSTATEMENT\\s+SET\\s+BEGIN\\b");
    private static final Pattern SET_END = Pattern.compile("(?i);\\s*END\\s*$");
    private static final Pattern NOT_A_BREAK = Pattern.compile("[^\n]+");

    /** The line of its first word, from 1. */
    public final int line;
    public final String text;

    private SqlStatement(int line, String text) {
        this.line = line;
        this.text = text;
    }

    /** Fails if a quote or a comment is not closed. The last semicolon may be missing. */
    public static List<SqlStatement> split(String file) {
        String script = file.replaceFirst("^\uFEFF", "").replaceAll("\r\n?", "\n");
        // Both keep every position of the script. The second also lacks the quoted text and the hints.
        StringBuilder text = new StringBuilder();
        StringBuilder syntax = new StringBuilder();
        while (text.length() < script.length()) {
            String token = script.substring(text.length(), endOfToken(script, text.length()));
            String blank = token.length() == 1 ? token : NOT_A_BREAK.matcher(token).replaceAll(SqlStatement::spaces);
            boolean isComment = token.startsWith("--") || token.startsWith("/*") && !token.startsWith("/*+");
            text.append(isComment ? blank : token);
            syntax.append(blank);
        }
        syntax.append(';');
        List<SqlStatement> statements = new ArrayList<>();
        int start = 0;
        for (int end = syntax.indexOf(";"); end >= 0; end = syntax.indexOf(";", end + 1)) {
            String words = syntax.substring(start, end);
            if (end == text.length() || !SET_START.matcher(words).find() || SET_END.matcher(words).find()) {
                String statement = text.substring(start, end).stripLeading();
                if (!statement.isEmpty()) {
                    statements.add(new SqlStatement(lineAt(script, end - statement.length()), statement.strip()));
                }
                start = end + 1;
            }
        }
        return statements;
    }

    /** A token is a comment, a quoted text or one character. A doubled quote gives two adjacent tokens. */
    private static int endOfToken(String script, int start) {
        if (script.startsWith("--", start)) {
            int end = script.indexOf('\n', start);
            return end < 0 ? script.length() : end;
        }
        boolean isComment = script.startsWith("/*", start);
        if (!isComment && "'\"`".indexOf(script.charAt(start)) < 0) {
            return start + 1;
        }
        String closing = isComment ? "*/" : script.substring(start, start + 1);
        int end = script.indexOf(closing, start + closing.length());
        if (end < 0) {
            throw new IllegalArgumentException(
                    "SQL at line " + lineAt(script, start) + ": the closing " + closing + " is missing.");
        }
        return end + closing.length();
    }

    private static String spaces(MatchResult match) {
        return " ".repeat(match.end() - match.start());
    }

    private static int lineAt(String script, int position) {
        return 1 + (int) script.chars().limit(position).filter(character -> character == '\n').count();
    }
}
