package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import java.io.IOException;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.runtime.persistence.PossibleInconsistentStateException;
import org.apache.flink.runtime.persistence.RetrievableStateStorageHelper;
import org.apache.flink.runtime.persistence.StateHandleStore;
import org.apache.flink.runtime.persistence.StringResourceVersion;
import org.apache.flink.runtime.state.RetrievableStateHandle;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.InstantiationUtil;
import org.apache.flink.util.function.ThrowingConsumer;

/**
 * Stores job plans or checkpoints for one term: each as a file on the shared file system, and a record that points to it.
 *
 * <ul>
 *   <li>A file is deleted only when no record can point to it. After a write with an unknown outcome it is kept.
 *   <li>Fencing takes the place of Flink's locks, so {@code release} has nothing to do.
 *   <li>An early leader finds the store empty, because the records are those of the running version.
 * </ul>
 */
final class HandleStore<T extends Serializable> implements StateHandleStore<T, StringResourceVersion> {
    private final Election election;
    private final LongSupplier term;
    private final String prefix;
    private final RetrievableStateStorageHelper<T> files;
    private ThrowingConsumer<T, Exception> beforeAdd = state -> {};
    private ThrowingConsumer<T, ApiException> afterAdd = state -> {};
    private ThrowingConsumer<RetrievableStateHandle<T>, Exception> afterGet = handle -> {};

    HandleStore(Election election, LongSupplier term, String prefix, RetrievableStateStorageHelper<T> files) {
        this.election = election;
        this.term = term;
        this.prefix = prefix;
        this.files = files;
    }

    void beforeAdd(ThrowingConsumer<T, Exception> step) {
        beforeAdd = step;
    }

    void afterAdd(ThrowingConsumer<T, ApiException> step) {
        afterAdd = step;
    }

    void afterGet(ThrowingConsumer<RetrievableStateHandle<T>, Exception> step) {
        afterGet = step;
    }

    /** Points a record at an existing file. */
    void adopt(String name, RetrievableStateHandle<T> handle) throws IOException {
        election.put(term.getAsLong(), prefix + name, encode(handle), Api.TIME_LIMIT);
    }

    /** Deletes a record, and no file. */
    void forget(String name) throws ApiException {
        election.delete(term.getAsLong(), prefix + name, Api.TIME_LIMIT);
    }

    @Override
    public RetrievableStateHandle<T> addAndLock(String name, T state) throws Exception {
        beforeAdd.accept(state);
        RetrievableStateHandle<T> handle;
        try {
            handle = write(name, Election.ABSENT, state);
        } catch (ApiException error) {
            if (error.is("version_mismatch")) {
                throw new AlreadyExistException("The record " + prefix + name + " exists.", error);
            }
            throw error;
        }
        try {
            afterAdd.accept(state);
        } catch (ApiException error) {
            // The record exists, and only this exception keeps Flink from deleting its data.
            throw new PossibleInconsistentStateException(error);
        }
        return handle;
    }

    @Override
    public void replace(String name, StringResourceVersion version, T state) throws Exception {
        RetrievableStateHandle<T> old = getAndLock(name);
        write(name, Long.parseLong(version.getValue()), state);
        old.discardState();
    }

    private RetrievableStateHandle<T> write(String name, long version, T state) throws Exception {
        RetrievableStateHandle<T> handle = files.store(state);
        try {
            election.replace(term.getAsLong(), prefix + name, version, encode(handle));
            return handle;
        } catch (ApiException error) {
            if (error.mayHaveApplied()) {
                throw new PossibleInconsistentStateException(error);
            }
            handle.discardState();
            throw error;
        }
    }

    @Override
    public StringResourceVersion exists(String name) throws ApiException {
        return election.get(prefix + name)
                .filter(record -> !isEarly())
                .map(record -> StringResourceVersion.valueOf(record.path("version").asText()))
                .orElse(StringResourceVersion.notExisting());
    }

    @Override
    public RetrievableStateHandle<T> getAndLock(String name) throws Exception {
        String key = prefix + name;
        RetrievableStateHandle<T> handle =
                decode(election.get(key).orElseThrow(() -> new NotExistException("There is no record " + key + ".")));
        afterGet.accept(handle);
        return handle;
    }

    @Override
    public List<Tuple2<RetrievableStateHandle<T>, String>> getAllAndLock() throws Exception {
        List<Tuple2<RetrievableStateHandle<T>, String>> all = new ArrayList<>();
        for (JsonNode record : records()) {
            all.add(Tuple2.of(decode(record), nameOf(record)));
        }
        return all;
    }

    @Override
    public Collection<String> getAllHandles() throws ApiException {
        return records().stream().map(this::nameOf).collect(Collectors.toList());
    }

    @Override
    public boolean releaseAndTryRemove(String name) throws Exception {
        if (isEarly()) {
            return true;
        }

        Optional<JsonNode> record = election.get(prefix + name);
        // Also without a record: on success Flink deletes the checkpoint's data, which only the leader may do.
        forget(name);
        if (record.isPresent()) {
            decode(record.get()).discardState();
        }
        return true;
    }

    @Override
    public void clearEntries() throws ApiException {
        election.deleteAll(term.getAsLong(), prefix);
    }

    @Override
    public void release(String name) {}

    @Override
    public void releaseAll() {}

    private boolean isEarly() {
        return term.getAsLong() == Leadership.EARLY;
    }

    private List<JsonNode> records() throws ApiException {
        return isEarly() ? List.of() : election.list(prefix);
    }

    private String nameOf(JsonNode record) {
        return record.path("key").asText().substring(prefix.length());
    }

    private String encode(RetrievableStateHandle<T> handle) throws IOException {
        return Base64.getEncoder().encodeToString(InstantiationUtil.serializeObject(handle));
    }

    private RetrievableStateHandle<T> decode(JsonNode record) throws IOException, ClassNotFoundException {
        byte[] bytes = Base64.getDecoder().decode(record.path("value").asText());
        return InstantiationUtil.deserializeObject(bytes, HandleStore.class.getClassLoader());
    }

    @Override
    public String toString() {
        return "Slotkeeper records " + prefix + "*";
    }
}
