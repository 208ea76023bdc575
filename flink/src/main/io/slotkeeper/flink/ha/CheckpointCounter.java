package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.controller.StartGate;
import java.io.UncheckedIOException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.runtime.checkpoint.CheckpointException;
import org.apache.flink.runtime.checkpoint.CheckpointIDCounter;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/** A job's next checkpoint id, in one record. Writes compare the version, so a delayed one cannot lower the id. */
final class CheckpointCounter implements CheckpointIDCounter {
    private final Election election;
    private final long term;
    private final String key;
    private final StartGate gate;

    CheckpointCounter(Election election, long term, String key, StartGate gate) {
        this.gate = gate;
        this.election = election;
        this.term = term;
        this.key = key;
    }

    @Override
    public void start() {}

    @Override
    public CompletableFuture<Void> shutdown(JobStatus status) {
        try {
            if (status.isGloballyTerminalState()) {
                election.delete(term, key, Api.TIME_LIMIT);
            }
            return CompletableFuture.completedFuture(null);
        } catch (ApiException error) {
            return CompletableFuture.failedFuture(error);
        }
    }

    @Override
    public synchronized long getAndIncrement() throws ApiException, CheckpointException {
        gate.admitCheckpoint();
        Optional<JsonNode> record = election.get(key);
        long id = valueOf(record);
        write(record, id + 1);
        return id;
    }

    @Override
    public long get() {
        try {
            return valueOf(election.get(key));
        } catch (ApiException error) {
            throw new UncheckedIOException(error);
        }
    }

    @Override
    public synchronized void setCount(long id) throws ApiException {
        write(election.get(key), id);
    }

    private void write(Optional<JsonNode> old, long id) throws ApiException {
        long version = old.map(record -> record.path("version").asLong()).orElse(Election.ABSENT);
        election.replace(term, key, version, Long.toString(id));
    }

    private static long valueOf(Optional<JsonNode> record) {
        return record.map(found -> Long.parseLong(found.path("value").asText())).orElse((long) INITIAL_CHECKPOINT_ID);
    }
}
