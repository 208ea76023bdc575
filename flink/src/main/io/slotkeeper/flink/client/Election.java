package io.slotkeeper.flink.client;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.launch.Options;
import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * The election of one Flink cluster, and its records.
 *
 * <p>Every write names a term. Slotkeeper refuses it with {@code stale_term} unless that term still holds the lease.
 */
public final class Election {
    /** The {@code if_version} of a record that must not exist yet. */
    public static final long ABSENT = 0;

    private final Api api;
    private final String path;

    public Election(Configuration configuration) {
        this(configuration, "");
    }

    /** A further election of the cluster, whose name ends with the suffix. */
    public Election(Configuration configuration, String suffix) {
        this(new Api(configuration), "/v1/elections/" + Options.qualifiedName(configuration) + suffix);
    }

    private Election(Api api, String path) {
        this.api = api;
        this.path = path;
    }

    /** Returns a view whose calls keep trying exactly as long as the leadership lasts. */
    public Election during(Leadership leadership) {
        return new Election(new Api(api, leadership::lasts), path);
    }

    /** Acquires or renews the lease. The answer names the leader, which may be another candidate. */
    public JsonNode campaign(String candidate, Duration lease, Duration wait, Duration timeLimit) throws ApiException {
        Map<String, Object> body =
                new HashMap<>(Map.of("candidate", candidate, "lease", Api.text(lease), "wait", Api.text(wait)));
        // The lease of a process that an agent started ends as soon as the agent sees the process exit.
        Optional.ofNullable(System.getenv("SLOTKEEPER_ALLOCATION_ID")).ifPresent(id -> body.put("allocation_id", id));
        return api.request("POST", path + "/campaign").body(body).withoutKey().waiting(wait).within(timeLimit).send();
    }

    /** Campaigns for a lease that outlives this process. */
    JsonNode campaignUnbound(String candidate, Duration lease) throws ApiException {
        Map<String, Object> body = Map.of("candidate", candidate, "lease", Api.text(lease));
        return api.request("POST", path + "/campaign").body(body).withoutKey().send();
    }

    /** The term changes whenever the leader does, also to none. */
    public long term() throws ApiException {
        return api.request("GET", path).send().path("term").asLong();
    }

    public void resign(long term, Duration timeLimit) throws ApiException {
        api.request("POST", path + "/resign").body(Map.of("term", term)).within(timeLimit).send();
    }

    /** Returns a record with its {@code value} and {@code version}. */
    public Optional<JsonNode> get(String key) throws ApiException {
        return Optional.of(api.request("GET", recordPath(key)).sendUnless("unknown_record")).filter(JsonNode::isObject);
    }

    /** Returns the value of a record that holds JSON. */
    public <T> Optional<T> read(String key, Class<T> type) throws ApiException {
        Optional<JsonNode> record = get(key);
        return record.isPresent() ? Optional.of(parse(record.get(), type)) : Optional.empty();
    }

    public static <T> T parse(JsonNode record, Class<T> type) throws ApiException {
        try {
            return Api.JSON.readValue(record.path("value").asText(), type);
        } catch (IOException error) {
            throw new ApiException(
                    "malformed_record", "The record " + record.path("key") + " is malformed: " + error, false);
        }
    }

    public List<JsonNode> list(String prefix) throws ApiException {
        return api.request("GET", listPath(prefix)).list().items;
    }

    /** Lists the records once the election has changed after a revision, or when the wait is over. */
    public Api.Listing listAfter(String prefix, long revision, Duration wait) throws ApiException {
        String query = wait.isZero() ? "" : "&after=" + revision + "&wait=" + Api.text(wait);
        return api.request("GET", listPath(prefix) + query).waiting(wait).list();
    }

    public void put(long term, String key, String value, Duration timeLimit) throws ApiException {
        api.request("PUT", recordPath(key)).body(Map.of("term", term, "value", value)).within(timeLimit).send();
    }

    public void putJson(long term, String key, Object value) throws ApiException {
        put(term, key, Api.JSON.valueToTree(value).toString(), Api.TIME_LIMIT);
    }

    /** Writes a record if it still has the given version, and otherwise fails with {@code version_mismatch}. */
    public void replace(long term, String key, long version, String value) throws ApiException {
        api.request("PUT", recordPath(key)).body(Map.of("term", term, "value", value, "if_version", version)).send();
    }

    /** Deletes a record. A record that does not exist is not an error. */
    public void delete(long term, String key, Duration timeLimit) throws ApiException {
        api.request("DELETE", recordPath(key) + "?term=" + term).within(timeLimit).sendUnless("unknown_record");
    }

    public void deleteAll(long term, String prefix) throws ApiException {
        for (JsonNode record : list(prefix)) {
            delete(term, record.path("key").asText(), Api.TIME_LIMIT);
        }
    }

    /** Removes the election with all its records. */
    public void destroy() throws ApiException {
        api.request("DELETE", path).send();
    }

    private String recordPath(String key) {
        return path + "/records/" + key;
    }

    private String listPath(String prefix) {
        return path + "/records?limit=1000&prefix=" + prefix;
    }
}
