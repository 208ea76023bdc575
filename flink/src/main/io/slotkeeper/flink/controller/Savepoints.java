package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.storage.Storage;
import java.io.IOException;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * An application's savepoints, each in a folder of its own and with a record {@code savepoint.TRIGGER_ID}.
 *
 * <p>The record is written before Flink is asked, so the next controller finds every savepoint and every remnant.
 */
public final class Savepoints {
    static final String PREFIX = "savepoint.";
    /** Flink goes on with a savepoint while its JobManager gives no answer. */
    static final Duration ANSWER_WAIT = Duration.ofMinutes(1);

    private static final Logger LOG = LoggerFactory.getLogger(Savepoints.class);
    private static final String MANUAL = "manual";
    private static final int MANUAL_LISTED_MAX = 100;
    private static final int FAILURES_LISTED_MAX = 5;

    /** A savepoint is under way until it has a path or an error. */
    static final class Entry {
        String id;
        /** {@code manual}, {@code periodic}, {@code upgrade} or {@code suspend}. */
        String kind;
        int version;
        long at = System.currentTimeMillis();
        String folder;
        /** Null in an entry of 0.3.0. */
        String format;
        String path;
        String error;

        boolean isUnderWay() {
            return path == null && error == null;
        }
    }

    private final Election election;
    private final long term;
    private final Inbox inbox;
    private final Map<String, Entry> entries = new HashMap<>();
    private final Map<String, CompletableFuture<Entry>> searches = new HashMap<>();
    private final Stopwatch sinceAnswer = new Stopwatch();

    Savepoints(Election election, long term, Inbox inbox) throws ApiException {
        this.election = election;
        this.term = term;
        this.inbox = inbox;
        for (JsonNode record : election.list(PREFIX)) {
            Entry entry = Election.parse(record, Entry.class);
            entries.put(entry.id, entry);
        }
    }

    Optional<Entry> get(String id) {
        return Optional.ofNullable(entries.get(id));
    }

    /** Without a {@code directory}, the savepoint goes into the one that Flink's configuration names. */
    void begin(String id, String kind, RunView run, String directory, String format) throws ApiException {
        Entry entry = new Entry();
        entry.id = id;
        entry.kind = kind;
        entry.format = format;
        entry.version = run.stored.version;
        entry.folder = Optional.ofNullable(directory).orElseGet(run::savepointDirectory) + "/" + kind + "-" + id;
        end(entry, null, null);
        sinceAnswer.reset();
    }

    void end(Entry entry, String path, String error) throws ApiException {
        searches.remove(entry.id);
        entry.path = path;
        entry.error = error;
        election.putJson(term, PREFIX + entry.id, entry);
        entries.put(entry.id, entry);
    }

    /** Takes the requested and the periodic savepoints of a run that has been stable since a time. */
    void step(RunView run, long since) throws ApiException {
        for (JsonNode request : inbox.election.list(PREFIX)) {
            String id = request.path("key").asText().substring(PREFIX.length());
            if (id.matches("\\p{XDigit}{32}") && !entries.containsKey(id)) {
                String directory = Election.parse(request, JsonNode.class).path("directory").textValue();
                begin(id, MANUAL, run, directory, run.savepointFormat(run.specification));
            }
            inbox.delete(PREFIX + id);
        }
        long every = run.specification.savepointEveryMs;
        long last = newestFirst(entry -> entry.kind.equals("periodic")).stream()
                .findFirst().map(entry -> entry.at).orElse(since);
        if (every > 0 && !isBusy() && System.currentTimeMillis() - last >= every && run.job().has("running_since")) {
            begin(FlinkRest.newTriggerId(), "periodic", run, null, run.savepointFormat(run.specification));
        }
        poll(run);
    }

    /** Asks Flink for the savepoints that are under way. */
    void poll(RunView run) throws ApiException {
        for (Entry entry : newestFirst(Entry::isUnderWay)) {
            CompletableFuture<Entry> search = searches.get(entry.id);
            if (search != null) {
                if (search.isDone()) {
                    end(entry, search.join().path, search.join().error);
                }
                continue;
            }

            try {
                Optional<String> path = run.pollSavepoint(entry, false);
                sinceAnswer.reset();
                if (path.isPresent()) {
                    end(entry, path.get(), null);
                }
            } catch (ApiException error) {
                throw error;
            } catch (IOException error) {
                boolean isUnanswered =
                        error instanceof SocketTimeoutException || error instanceof SocketException;
                if (!isUnanswered || sinceAnswer.exceeds(ANSWER_WAIT)) {
                    beginSearch(entry, run, Objects.toString(error.getMessage(), error.toString()));
                } else {
                    LOG.info("Savepoint {} may go on, but Flink gives no answer: {}", entry.id, error.toString());
                }
            }
        }
    }

    /** The savepoint's own folder decides. The search is in the background, because the storage may be the fault. */
    private void beginSearch(Entry entry, RunView run, String problem) {
        searches.computeIfAbsent(entry.id, id -> CompletableFuture.supplyAsync(() -> {
            Entry outcome = new Entry();
            Storage storage = new Storage(ANSWER_WAIT);
            try {
                outcome.path = storage.savepointIn(run, entry.folder).orElse(null);
            } catch (IOException unreadable) {
                LOG.info("Could not look for savepoint {}: {}", entry.id, unreadable.getMessage());
            }
            storage.close();
            outcome.error = outcome.path == null ? problem : null;
            return outcome;
        }, work -> Threads.create("savepoint-search", work).start()));
    }

    /** Whether a request should wait for a savepoint. One that takes too long may need the request's fix. */
    boolean holdsUpRequests(RunView run) throws ApiException {
        for (Entry entry : newestFirst(Entry::isUnderWay)) {
            if (System.currentTimeMillis() - entry.at < run.patience().toMillis()) {
                return true;
            }
        }
        return false;
    }

    public boolean isBusy() {
        return entries.values().stream().anyMatch(Entry::isUnderWay);
    }

    /** Looks for the savepoints that were under way when their run ended. {@code isFollowed} by another run. */
    void settle(RunView run, Storage storage, boolean isFollowed) throws IOException {
        for (Entry entry : newestFirst(Entry::isUnderWay)) {
            // Only a savepoint that stops the job commits output, so the next run need not wait for another.
            boolean stopsJob = entry.kind.matches("upgrade|suspend");
            if (!stopsJob && isFollowed) {
                beginSearch(entry, run, "the JobManager ended first");
                continue;
            }

            Optional<String> path = storage.savepointIn(run, entry.folder);
            end(entry, path.orElse(null), path.isPresent() ? null : "the JobManager ended first");
        }
    }

    /**
     * The entries whose folders may go. The files of a manual savepoint always stay, and only its entry goes.
     */
    List<Entry> surplus(int count) throws ApiException {
        List<Entry> old = beyond(count, entry -> entry.path != null && !entry.kind.equals(MANUAL));
        old.addAll(beyond(MANUAL_LISTED_MAX, entry -> entry.path != null && entry.kind.equals(MANUAL)));
        old.addAll(beyond(FAILURES_LISTED_MAX, entry -> entry.error != null));
        for (Entry entry : old) {
            if (entry.kind.equals(MANUAL)) {
                forget(entry);
            }
        }
        old.removeIf(entry -> entry.kind.equals(MANUAL));
        return old;
    }

    void forget(Entry entry) throws ApiException {
        election.delete(term, PREFIX + entry.id, Api.TIME_LIMIT);
        entries.remove(entry.id);
    }

    private List<Entry> beyond(int count, Predicate<Entry> filter) {
        return newestFirst(filter).stream().skip(count).collect(Collectors.toList());
    }

    private List<Entry> newestFirst(Predicate<Entry> filter) {
        return entries.values().stream()
                .filter(filter)
                .sorted(Comparator.comparingLong(entry -> -entry.at))
                .collect(Collectors.toList());
    }
}
