package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.metrics.FailedCommit;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.storage.StateFiles;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.annotation.JsonValue;

/** The record {@code state} of the election {@code flink.NAME.controller}. One write completes each step. */
public final class ApplicationState {
    static final String KEY = "state";
    /**
     * Rises when a controller learns keys of the file. {@code cli/flink/controller.rs} has the same
     * number.
     */
    static final int REVISION = 5;
    /** The first revision whose applications divide an SQL file into jobs. */
    static final int DIVIDES_SQL = 4;

    private static final int HISTORY_MAX = 20;
    /** These three keep the record below its limit of 64 KiB. */
    private static final int KEPT_MAX = 40;
    private static final int WARNING_CHARS_MAX = 3000;
    private static final int OLD_FOLDERS_CHARS_MAX = 22_000;

    /** What the controller does. In the last three phases the application has no process. */
    enum Phase {
        /** The next run's JVMs start beside the running job, and its program submits its job. */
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
    public static final class Run {
        public String id;
        public int version;
        /** Whether {@code flink up} has started it. */
        boolean isAdopted;
        boolean startsEmpty;
        /** Whether it has no state to start from, for any reason. Its program then waits for the earlier run's end. */
        boolean lacksState;
        /** Whether it is refused if it would stop a batch job. */
        boolean sparesBatch;
        /** Whether the user has agreed in advance to any {@link ApplicationState#question}. */
        boolean isConfirmed;
        /** The savepoint or checkpoint that it starts from. */
        String from;
        /** Without checkpoints no sink commits, so a rollback repeats no output. */
        boolean holdsCheckpoints;
        boolean hasCheckpoint;
        /**
         * Whether it fails if its program overrides how it restores. A program that has been stable is
         * corrected.
         */
        boolean isStrict;
        /** Whether it leaves out the state of operators that only a failed or undone version had. */
        boolean dropsUnknownState;
        /** Whether the controller has started it after a failure, without a request. */
        boolean isAutomatic;
        int spareTaskManagers;
        /** The allocation of the JobManager that runs the program before the earlier run ends, or null. */
        String earlyLeader;
        /** Whether its checkpoints build on the files of the one that it starts from. */
        boolean reusesFiles;
        /** Whether it follows a version with {@code commit: early}, whose state it may be unable to read. */
        boolean mayRepeatOutput;
        /** Whether it gives up the state of a failed version, which the run before it could not read. */
        boolean repeatsOutput;
        /** The agent on which a JobManager has failed during the trial, or null. */
        String avoidedAgent;
        /** After a rescaling in place, the parallelism in its JobManagers' arguments, or empty for none. Else null. */
        String launchedParallelism;
        /** The job's restarts before that rescaling. */
        int earlierRestarts;
        /** Flink options on top of its version's. Only a controller of 0.3.0 has set any. */
        Map<String, String> options = new TreeMap<>();
    }

    /** A line of {@code flink history}. Its specification is the record {@code version.NUMBER}. */
    static final class Version {
        int number;
        long at = System.currentTimeMillis();
        String change;
        /** One of pending, deploying, stable, rolled_back, failed and superseded. */
        String outcome = "deploying";
        String from;
        /** The state that a rollback to it starts from, or null for the application's newest. */
        String rollbackFrom;
        String error;
    }

    /** The {@link #REVISION} of the controller that wrote this. */
    int revision;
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
    /** The version that becomes the current one when the application is suspended, or 0. */
    int pendingVersion;
    /** The last state of the stable version, until a later run has proved itself. */
    String stablePath;
    /** The state that a run has left for other state, until that run has proved itself. */
    String leftPath;
    /** The state with which the application ends as {@code FINISHED}, or null. */
    String finalPath;
    /** The SQL file of the job that release 0.6.0 has started, while that job or its state lasts; or null. */
    String undividedSql;
    /** Whether a job of the last run had finished when the run failed. */
    boolean hasFinishedJob;
    /** The restore points that the clean-up spares, each with the time of its last use. */
    Map<String, Long> kept = new TreeMap<>();

    /** The id of the newest request that the controller has taken, and of the newest that it has completed. */
    long request;
    long answered;
    /** Why that request or the application has failed. */
    String error;
    /** What the command line asks before it repeats a request that only lacks the user's consent, or null. */
    String question;
    /** One line for each. */
    String warning;
    /** What the controller cannot do at present, one line for each; or null. */
    String problem;
    FailedCommit lostCommit;
    FailedCommit unconfirmedCommit;
    /** The first of the failures since the application last ran well. */
    String firstFailure;
    /** The automatic starts since then, and the time of the next one or null. */
    int failures;
    Long restartAt;
    /** The newest text of {@link Notifications}, or null. */
    String notification;

    /** The trigger id of the checkpoint or savepoint of {@code SAVING}, and the term of the JobManager that takes it. */
    String trigger;
    long savingTerm;

    List<Version> history = new ArrayList<>();
    /** Folders of ended runs, which are deleted once no restore point needs them. */
    List<String> oldFolders = new ArrayList<>();

    /** Whether a JobManager of this Flink cluster id may become the leader. */
    boolean mayLead(String clusterId) {
        return run != null && run.id.equals(clusterId) && phase != Phase.SAVING && phase != Phase.SWITCHING;
    }

    /** Whether all INSERTs of this SQL file must stay one job that starts last. */
    boolean isUndivided(String sqlFile) {
        return revision < DIVIDES_SQL || sqlFile.equals(undividedSql);
    }

    Set<String> earlierPoints() {
        return Stream.concat(kept.keySet().stream(), history.stream().map(entry -> entry.from))
                .filter(path -> path != null && StateFiles.isFile(path)).collect(Collectors.toSet());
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

    /** Whether the current version is on trial, with the state of a stable one. */
    boolean replacesRunningState() {
        return stableVersion != 0 && stableVersion != version && stablePath != null && leftPath == null;
    }

    void warn(String text) {
        if (warning == null) {
            warning = text;
        } else if (!warning.contains(text)) {
            warning = JobReport.shorten(warning + "\n" + text, WARNING_CHARS_MAX);
        }
    }

    /** The error names the first failure, and the newest if its cause is another. */
    void fail(String prefix, String cause) {
        if (firstFailure == null) {
            firstFailure = prefix + cause;
            error = firstFailure;
        } else if (error == null || !error.contains(cause)) {
            error = firstFailure + "\n" + prefix + cause;
        }
    }

    /** The run works. The error of a request stays, because the command line may have yet to read it. */
    void recover() {
        if (run.isAutomatic && firstFailure != null) {
            error = null;
            warning = "the job was started again after a failure: " + firstFailure;
        }
        firstFailure = null;
    }

    /** If there are too many, those of runs without a checkpoint are forgotten first. */
    void addOldFolders(List<String> folders, boolean holdState) {
        oldFolders.addAll(holdState ? oldFolders.size() : 0, folders);
        while (String.join("\",\"", oldFolders).length() > OLD_FOLDERS_CHARS_MAX) {
            oldFolders.remove(0);
            warn("there were too many starts in a row, so the folders of some stay in the storage directory");
        }
    }

    /** Begins the grace period of a restore point again. Null is left out. */
    void keep(String path) {
        if (path == null) {
            return;
        }
        kept.put(path, System.currentTimeMillis());
        if (kept.size() > KEPT_MAX) {
            kept.keySet().stream()
                    .filter(old -> history.stream().noneMatch(entry -> old.equals(entry.rollbackFrom)))
                    .min(Comparator.comparing(kept::get))
                    .ifPresent(kept::remove);
        }
    }

    /** Returns whether the grace period of a restore point has ended. */
    boolean forgetKeptBefore(long time) {
        boolean hasChanged = kept.values().removeIf(usedAt -> usedAt < time);
        for (Version entry : history) {
            if (entry.rollbackFrom != null && !kept.containsKey(entry.rollbackFrom)) {
                entry.rollbackFrom = null;
            }
        }
        return hasChanged;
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
