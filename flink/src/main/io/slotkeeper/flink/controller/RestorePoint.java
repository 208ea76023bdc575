package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** The record {@code restore}: an application's newest state, from which it resumes. */
public final class RestorePoint {
    private static final String KEY = "restore";

    private final Election election;
    private final long term;
    private final String clusterId;

    /** The record's members. */
    static final class Value {
        String path;
        boolean claim;
        /** When the checkpoint began, or 0 for any other state. */
        long checkpointAt;
        /** The Flink cluster that wrote the record. */
        String clusterId;

        boolean isOf(ApplicationState.Run run) {
            return run.id.equals(clusterId);
        }
    }

    public RestorePoint(Election election, long term, String clusterId) {
        this.clusterId = clusterId;
        this.election = election;
        this.term = term;
    }

    static Optional<Value> read(Election election) throws ApiException {
        return election.read(KEY, Value.class);
    }

    public boolean exists() throws ApiException {
        return election.get(KEY).isPresent();
    }

    /** The records of a last leader of 0.2.0 lack {@code reports_status}, and have no restore point or an outdated one. */
    boolean isUpToDate() throws ApiException {
        Optional<JsonNode> cluster = election.read("cluster", JsonNode.class);
        return exists() && cluster.filter(record -> record.path("reports_status").asBoolean()).isPresent();
    }

    public void set(CompletedCheckpoint checkpoint) throws ApiException {
        set(checkpoint.getExternalPointer(), checkpoint.shouldBeDiscardedOnSubsume(), checkpoint.getTimestamp());
    }

    /** With {@code claim} the next job deletes the files once it has newer ones. */
    public void set(String path, boolean claim) throws ApiException {
        set(path, claim, 0);
    }

    private void set(String path, boolean claim, long checkpointAt) throws ApiException {
        election.putJson(term, KEY, Map.of(
                "path", path, "claim", claim, "cluster_id", Objects.toString(clusterId, ""), "checkpoint_at", checkpointAt));
    }

    /** Null leaves no record. */
    void replace(String path) throws ApiException {
        if (path == null) {
            clear();
        } else {
            set(path, false);
        }
    }

    public void clear() throws ApiException {
        election.delete(term, KEY, Api.TIME_LIMIT);
    }
}
