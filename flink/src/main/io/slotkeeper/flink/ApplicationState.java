package io.slotkeeper.flink;

import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.annotation.JsonValue;

/** The record {@code state} of the election {@code flink.NAME.controller}. One write completes each step. */
final class ApplicationState {
    static final String KEY = "state";
    private static final int HISTORY_MAX = 20;

    /** What the controller does. In the last three phases the application has no process. */
    enum Phase {
        /** The next run's JVMs start beside the running job. */
        PREPARING,
        /** The running job takes its last checkpoint or savepoint. */
        SAVING,
        /** The run's processes end, and its records are cleared. */
        SWITCHING,
        /** The run has yet to prove stable. */
        STARTING,
        RUNNING,
        SUSPENDED,
        FINISHED,
        FAILED;

        @JsonValue
        String word() {
            return name().toLowerCase(Locale.ROOT);
        }
    }

    /** One start of one version. It has its own Flink cluster id, job id and checkpoint folder. */
    static final class Run {
        String id;
        int version;
        /** Whether {@code flink up} has started it. */
        boolean isAdopted;
        boolean startsEmpty;
        /** The savepoint or checkpoint that it starts from. */
        String from;
        /** Without checkpoints no sink commits, so a rollback repeats no output. */
        boolean holdsCheckpoints;
        boolean hasCheckpoint;
        int spareTaskManagers;
        /** Flink options on top of its version's. */
        Map<String, String> options = new TreeMap<>();
    }

    /** A line of {@code flink history}. Its specification is the record {@code version.NUMBER}. */
    static final class Version {
        int number;
        long at = System.currentTimeMillis();
        String change;
        /** {@code deploying}, {@code stable}, {@code rolled_back}, {@code failed} or {@code superseded}. */
        String outcome = "deploying";
        String from;
        String error;
    }

    Phase phase = Phase.SUSPENDED;
    /** The phase after {@code SWITCHING} if there is no next run. */
    Phase endsAs = Phase.SUSPENDED;
    Run run;
    Run next;
    /** The version that runs, or that {@code flink resume} starts. */
    int version;
    /** The version to roll back to, or 0. */
    int stableVersion;
    /** Whether an empty start would lose state. */
    boolean hasState;
    /** The version that was told to start from {@code givenPath}, or empty if that is null, until it has a checkpoint. */
    int givenVersion;
    /** It also counts for later versions while there is no other state, so that a corrected file does not start empty. */
    String givenPath;

    /** The id of the newest request that the controller has taken, and of the newest that it has completed. */
    long request;
    long answered;
    /** Why that request or the application has failed. */
    String error;
    String warning;

    /** The trigger id of the checkpoint or savepoint of {@code SAVING}, and the term of the JobManager that takes it. */
    String trigger;
    long savingTerm;

    List<Version> history = new ArrayList<>();
    /** Folders of ended runs, which are deleted once no restore point is in them. */
    List<String> oldFolders = new ArrayList<>();

    /** Whether a JobManager of this Flink cluster id may become the leader. */
    boolean mayLead(String clusterId) {
        return run != null && run.id.equals(clusterId) && phase != Phase.SAVING && phase != Phase.SWITCHING;
    }

    Version addVersion(String change) {
        Version added = new Version();
        added.number = history.isEmpty() ? 1 : history.get(history.size() - 1).number + 1;
        added.change = change;
        if (history.size() >= HISTORY_MAX) {
            history.stream()
                    .filter(old -> old.number != stableVersion && old.number != version)
                    .findFirst()
                    .ifPresent(history::remove);
        }
        history.add(added);
        return added;
    }

    Version entry(int number) {
        return history.stream().filter(entry -> entry.number == number).findFirst().orElseThrow();
    }

    /** A version that has been stable keeps that outcome. */
    void conclude(int number, String outcome, String cause) {
        Version entry = entry(number);
        if (!entry.outcome.equals("stable")) {
            entry.outcome = outcome;
            entry.error = cause;
        }
    }
}
