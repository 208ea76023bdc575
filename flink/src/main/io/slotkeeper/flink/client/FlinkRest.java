package io.slotkeeper.flink.client;

import io.slotkeeper.flink.resourcemanager.JobReport;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStream;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.net.SSLUtils;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.apache.flink.util.AbstractID;

/** Blocking calls to the REST API of one JobManager. */
public final class FlinkRest {
    private static final int TIMEOUT_MILLIS = 15_000;

    /** After a stop, Flink answers only the question for its result. Any other call would wait for its timeout. */
    private static volatile String lastStarted;

    public final String address;

    private final SSLSocketFactory sockets;
    private final boolean verifiesHostName;

    public FlinkRest(Configuration configuration, String address) throws IOException {
        this.address = address;
        // Only Flink 2.3 and later have the key for REST.
        String general = configuration.getString("security.ssl.verify-hostname", "true");
        verifiesHostName = !configuration.getString("security.ssl.rest.verify-hostname", general).equalsIgnoreCase("false");
        try {
            SSLContext context = SSLUtils.createRestSSLContext(configuration, true);
            sockets = context == null ? null : context.getSocketFactory();
        } catch (Exception error) {
            throw new IOException("Cannot use Flink's options security.ssl.rest: " + error, error);
        }
    }

    /** Flink has reported that an operation failed. Other exceptions leave its outcome open. */
    public static final class OperationFailed extends IOException {
        private static final long serialVersionUID = 1L;

        private OperationFailed(String message) {
            super(message);
        }
    }

    public static String newTriggerId() {
        return new AbstractID().toHexString();
    }

    /** Asks Flink to cancel each job that has not ended. Returns whether there was such a job. */
    public boolean cancelJobs() throws IOException {
        boolean hasJob = false;
        for (JsonNode job : get("/jobs").path("jobs")) {
            String status = job.path("status").asText();
            hasJob |= !status.matches("FINISHED|CANCELED|FAILED");
            if (!status.matches("FINISHED|CANCELED|FAILED|CANCELLING")) {
                // Java's HTTP client cannot send the PATCH of the usual route.
                get("/jobs/" + job.path("id").asText() + "/yarn-cancel");
            }
        }
        return hasJob;
    }

    /** Starts a checkpoint unless this trigger has one, and returns whether it has completed. */
    public boolean pollCheckpoint(String job, String trigger) throws IOException {
        String path = "/jobs/" + job + "/checkpoints";
        return poll(path + "/" + trigger, path, Map.of("triggerId", trigger)).isPresent();
    }

    /** Starts a savepoint unless this trigger has one, and returns its path once it has completed. */
    public Optional<String> pollSavepoint(String job, String trigger, String directory, String format, boolean stopsJob)
            throws IOException {
        Map<String, String> body = Map.of(
                "triggerId", trigger,
                stopsJob ? "targetDirectory" : "target-directory", directory,
                "formatType", format.toUpperCase(Locale.ROOT));
        String path = "/jobs/" + job;
        return poll(path + "/savepoints/" + trigger, path + (stopsJob ? "/stop" : "/savepoints"), body)
                .map(done -> done.path("location").asText());
    }

    private Optional<JsonNode> poll(String statusPath, String startPath, Object body) throws IOException {
        boolean wasStarted = statusPath.equals(lastStarted);
        IOException refusal = null;
        try {
            // Flink ignores a repetition. It refuses one after a failure, whose cause the status has.
            if (!wasStarted) {
                send("POST", startPath, body);
                lastStarted = statusPath;
            }
        } catch (IOException error) {
            refusal = error;
        }
        JsonNode answer;
        try {
            answer = get(statusPath);
        } catch (FileNotFoundException notStarted) {
            if (wasStarted) {
                // Another JobManager leads by now.
                lastStarted = null;
                return Optional.empty();
            }
            throw refusal == null ? notStarted : refusal;
        }
        // The status is COMPLETED after a failure too, and the two kinds spell the cause differently.
        JsonNode operation = answer.path("operation");
        for (String key : List.of("failure-cause", "failureCause")) {
            if (operation.hasNonNull(key)) {
                throw new OperationFailed(JobReport.rootCause(operation.path(key).path("stack-trace").asText()));
            }
        }
        return Optional.of(operation).filter(JsonNode::isObject);
    }

    public JsonNode get(String path) throws IOException {
        return send("GET", path, null);
    }

    /** The status 404 gives a {@code FileNotFoundException}. */
    public JsonNode send(String method, String path, Object body) throws IOException {
        HttpURLConnection connection =
                (HttpURLConnection) URI.create(address + path).toURL().openConnection(Proxy.NO_PROXY);
        if (sockets != null && connection instanceof HttpsURLConnection) {
            ((HttpsURLConnection) connection).setSSLSocketFactory(sockets);
            if (!verifiesHostName) {
                ((HttpsURLConnection) connection).setHostnameVerifier((host, session) -> true);
            }
        }
        connection.setConnectTimeout(TIMEOUT_MILLIS);
        connection.setReadTimeout(TIMEOUT_MILLIS);
        connection.setRequestMethod(method);
        if (body != null) {
            connection.setRequestProperty("Content-Type", "application/json");
            connection.setDoOutput(true);
            Api.JSON.writeValue(connection.getOutputStream(), body);
        }
        int status = connection.getResponseCode();
        try (InputStream in = status < 400 ? connection.getInputStream() : connection.getErrorStream()) {
            JsonNode answer = in == null ? MissingNode.getInstance() : Api.JSON.readTree(in);
            if (status / 100 == 2) {
                return answer;
            }
            JsonNode errors = answer.path("errors");
            String message = "Flink answered " + method + " " + path + " with " + status + ": "
                    + JobReport.rootCause(errors.path(errors.size() - 1).asText());
            throw status == 404 ? new FileNotFoundException(message) : new IOException(message);
        }
    }
}
