package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.sql.SqlChange;
import io.slotkeeper.flink.storage.StateFiles;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.util.InstantiationUtil;

/** Checks the controller's rules on state without a cluster. The argument is a folder that it may write. */
public final class StateCheck {
    private static final String BUSY =
            "INSERT INTO busy_total SELECT k, COUNT(*) FROM busy WHERE k > 1 GROUP BY k;\n";
    private static final String QUIET = BUSY.replace("busy", "quiet");
    private static final String OTHER = BUSY.replace("busy", "other");

    private StateCheck() {}

    /** Throws at the first difference. */
    public static void main(String[] arguments) throws IOException {
        sqlEditsThatMoveStateAreRefused();
        sqlEditsThatMayMisreadStateAreNamed();
        metadataProtectsTheFoldersThatItNames(Path.of(arguments[0]));
        aRollbacksStateOutlastsManyRestartsAndEndsWithItsGrace();
        anErrorKeepsItsFirstCause();
        failedStartsDoNotDisplaceAFolderWithState();
        theShortestTransactionTimeoutIsFound();
        onlyAnotherValueCountsAsAnOverride();
        aRestoreOptionThatIsNotSetHasItsDefault();
        expect(List.of(5_000L, 10_000L, 300_000L),
                List.of(Healing.delayMs(0), Healing.delayMs(1), Healing.delayMs(5000)));
    }

    private static void sqlEditsThatMoveStateAreRefused() {
        for (String edited : List.of(
                QUIET + BUSY, QUIET, OTHER + BUSY + QUIET, (QUIET + BUSY).replace("> 1", "> 2"),
                "EXECUTE STATEMENT SET BEGIN\n" + QUIET + BUSY + "END;",
                BUSY.replace("FROM busy", "FROM quiet") + QUIET.replace("FROM quiet", "FROM busy"))) {
            expect("refused", verdict(BUSY + QUIET, edited));
        }
        String sameSink = QUIET.replace("quiet_total", "busy_total");
        expect("refused", verdict(BUSY + sameSink, sameSink + BUSY));
    }

    private static void sqlEditsThatMayMisreadStateAreNamed() {
        for (String edited : List.of(
                BUSY + QUIET, "-- a; b\n" + BUSY.toLowerCase().replace(" k,", "\n`k`,") + QUIET,
                "BEGIN STATEMENT SET;" + BUSY + QUIET + "END;")) {
            expect("accepted", verdict(BUSY + QUIET, edited));
        }
        for (String edited : List.of(
                BUSY.replace("COUNT(*)", "SUM(k)") + QUIET, BUSY.replace("> 1", "<= 25") + QUIET,
                BUSY + OTHER, BUSY + QUIET + OTHER, BUSY)) {
            expect("asked", verdict(BUSY + QUIET, edited));
        }
        String twin = BUSY.replace("busy_total", "copy");
        expect("asked", verdict(BUSY + twin, BUSY + twin.replace("> 1", "> 2")));
        String filter = "INSERT INTO large SELECT k, v FROM busy WHERE k > 1;";
        expect("accepted", verdict(BUSY + filter, BUSY + filter.replace("> 1", "<= 25 AND v = '#'")));
        String pairs = filter.replace("FROM busy", "FROM busy, quiet");
        expect("asked", verdict(pairs, pairs.replace("> 1", "> 2")));
        String view = "CREATE TEMPORARY VIEW busy AS SELECT k FROM clicks;";
        expect("asked", verdict(view + BUSY, view.replace("clicks", "orders") + BUSY));

        String created = BUSY.replace("INSERT INTO busy_total", "CREATE TABLE made (c AS k + 1) WITH ('a' = 'b') AS");
        expect("asked", verdict(created, created.replace("COUNT(*)", "SUM(k)")));
        expect("accepted", verdict(created, created.replace("'b'", "'c'")));
        String table = "CREATE TABLE busy (n DECIMAL(4, 2), k AS CAST(n AS INT) + 1, v INT) WITH ('a' = 'b');" + BUSY;
        expect("asked", verdict(table, table.replace("+ 1", "+ 2")));
        expect("accepted", verdict(table, table.replace("v INT", "v INT, w AS n")));
    }

    private static String verdict(String before, String after) {
        try {
            return SqlChange.compare(before, after).isPresent() ? "asked" : "accepted";
        } catch (Refusal refusal) {
            return "refused";
        }
    }

    private static void metadataProtectsTheFoldersThatItNames(Path top) throws IOException {
        Path point = Files.createDirectories(top.resolve("app-own/job/chk-7"));
        // The name lies across the end of the first piece that is read.
        Files.writeString(
                point.resolve("_metadata"), "\0".repeat((1 << 16) - 10) + "file:/s/app-shared/job/shared/1");
        Set<String> folders =
                new HashSet<>(Set.of("file:///s/app-own", "file:///s/app-shared", "file:///s/app-unused"));
        expect(true, StateFiles.removeNeeded(folders, point.toString()));
        expect(Set.of("file:///s/app-unused"), folders);
        expect(false, StateFiles.removeNeeded(folders, point + "0"));
    }

    private static void aRollbacksStateOutlastsManyRestartsAndEndsWithItsGrace() {
        ApplicationState state = new ApplicationState();
        ApplicationState.Version first = state.addVersion("created");
        first.rollbackFrom = "/before";
        state.kept.put("/before", 1000L);
        for (int restart = 0; restart < 500; restart++) {
            state.keep("/chk-" + restart);
        }
        state.forgetKeptBefore(1000);
        expect(List.of(40, "/before"), List.of(state.kept.size(), first.rollbackFrom));
        state.forgetKeptBefore(1001);
        expect(Optional.empty(), Optional.ofNullable(first.rollbackFrom));
    }

    private static void failedStartsDoNotDisplaceAFolderWithState() {
        ApplicationState state = new ApplicationState();
        state.addOldFolders(List.of("s3://bucket/with-state"), true);
        for (int restart = 0; restart < 2000; restart++) {
            state.addOldFolders(List.of("s3://bucket/empty-" + restart), false);
        }
        expect(true, state.oldFolders.contains("s3://bucket/with-state") && state.oldFolders.size() < 2000);
        expect(true, state.warning.contains("stay in the storage directory"));
    }

    private static void theShortestTransactionTimeoutIsFound() throws IOException {
        // Java describes a class at its first use only.
        for (Object earlier : List.of("", 1, 1L)) {
            for (Object timeout : List.of("900000", 900_000)) {
                Properties properties = new Properties();
                properties.put("transaction.timeout.ms", timeout);
                for (DeliveryGuarantee guarantee : DeliveryGuarantee.values()) {
                    byte[] plan = InstantiationUtil.serializeObject(List.of(earlier, guarantee, properties));
                    expect(guarantee == DeliveryGuarantee.EXACTLY_ONCE ? 900_000L : 0, TransactionTimes.timeoutInPlan(plan));
                }
            }
        }
        expect(70L, TransactionTimes.timeoutInText("'properties.transaction.timeout.ms' = '70' transaction.timeout.ms=80"));
    }

    private static void anErrorKeepsItsFirstCause() {
        ApplicationState state = new ApplicationState();
        List.of("disk full", "disk full", "no leader", "timeout").forEach(cause -> state.fail("", cause));
        expect("disk full\ntimeout", state.error);
    }

    private static void onlyAnotherValueCountsAsAnOverride() {
        Submission submission = new Submission();
        submission.options.putAll(
                Map.of("interval", "1 min", "mode", "EXACTLY_ONCE", "timeout", "2 s", "count", "4"));
        expect(Optional.of("the file has no effect where the program sets `count` to 4"),
                submission.overridesOf(
                        Map.of("interval", "60s", "mode", "exactly_once", "timeout", "2000", "count", "2")));
    }

    private static void aRestoreOptionThatIsNotSetHasItsDefault() {
        expect("NO_CLAIM", Submission.optionsOf(SavepointRestoreSettings.none()).getString(Submission.CLAIM_MODE, ""));

        Configuration options = Configuration.fromMap(Map.of(Submission.PATH, "file:/savepoint"));
        SavepointRestoreSettings implicit = SavepointRestoreSettings.fromConfiguration(options);
        for (boolean dropsState : List.of(false, true)) {
            options.setString(Submission.DROPS_STATE, String.valueOf(dropsState));
            expect(!dropsState, Submission.areSame(implicit, SavepointRestoreSettings.fromConfiguration(options)));
        }
    }

    private static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected " + expected + ", found " + found);
        }
    }
}
