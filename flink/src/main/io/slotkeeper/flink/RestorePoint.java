package io.slotkeeper.flink;

import java.util.Map;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;

/** The record {@code restore}: an application's newest state, from which {@code flink up} resumes it. */
final class RestorePoint {
    private static final String KEY = "restore";

    private final Election election;
    private final long term;

    RestorePoint(Election election, long term) {
        this.election = election;
        this.term = term;
    }

    boolean exists() throws ApiException {
        return election.get(KEY).isPresent();
    }

    void set(CompletedCheckpoint checkpoint) throws ApiException {
        set(checkpoint.getExternalPointer(), checkpoint.shouldBeDiscardedOnSubsume());
    }

    /** With {@code claim} the next job deletes the files once it has newer ones. */
    void set(String path, boolean claim) throws ApiException {
        election.putJson(term, KEY, Map.of("path", path, "claim", claim));
    }

    void clear() throws ApiException {
        election.delete(term, KEY, Api.TIME_LIMIT);
    }
}
