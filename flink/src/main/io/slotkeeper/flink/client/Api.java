package io.slotkeeper.flink.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.net.HttpRetryException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.net.URLEncoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;
import javax.net.ssl.TrustManagerFactory;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.IllegalConfigurationException;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.annotation.JsonAutoDetect;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.annotation.PropertyAccessor;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.DeserializationFeature;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.PropertyNamingStrategies;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.node.MissingNode;
import org.slf4j.LoggerFactory;

/**
 * A blocking client of Slotkeeper's HTTP API.
 *
 * <p>A call moves on to the next server until it gets a final answer or its time is up. All tries of a write carry the
 * same idempotency key.
 */
public final class Api {
    public static final ObjectMapper JSON = new ObjectMapper()
            .setVisibility(PropertyAccessor.FIELD, JsonAutoDetect.Visibility.ANY)
            .setPropertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE)
            .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES);
    /** How long a call keeps trying, unless the caller sets a limit. */
    public static final Duration TIME_LIMIT = Duration.ofSeconds(30);

    private static final int FIRST_TRY_MILLIS = 1000;
    private static final int TRY_MILLIS_MAX = 10_000;

    private final Servers servers;
    private final Credentials credentials;
    /** Takes the place of the calls' time limits, unless it is null. */
    private final BooleanSupplier keepsTrying;

    Api(Api other, BooleanSupplier keepsTrying) {
        servers = other.servers;
        credentials = other.credentials;
        this.keepsTrying = keepsTrying;
    }

    public Api(Configuration configuration) {
        keepsTrying = null;
        credentials = new Credentials(configuration);
        List<String> listed = new ArrayList<>();
        for (String server : configuration.getOptional(Options.SERVERS).orElse("").split(",")) {
            String address = server.trim().replaceFirst("/$", "");
            if (!address.matches("(https?://)?([\\w.-]+|\\[[0-9a-fA-F:.]+]):\\d{1,5}")) {
                throw new IllegalConfigurationException(
                        "%s must list Slotkeeper's servers as HOST:PORT,HOST:PORT; found `%s`.",
                        Options.SERVERS.key(), address);
            }
            listed.add(address.contains("://") ? address : schemeFor(address) + address);
        }
        servers = new Servers(listed, this::probe);
    }

    /** A token leaves this machine in plain text only if the address asks for that. */
    private String schemeFor(String bareAddress) {
        boolean isLoopback = Launch.isLoopback(bareAddress.replaceAll("^\\[|]?:\\d+$", ""));
        return credentials.sockets() != null || credentials.hasToken && !isLoopback ? "https://" : "http://";
    }

    /** The token and the CA, from the options or else from the environment. No message quotes the token. */
    private static final class Credentials {
        private static final int TOKEN_CHARS_MAX = 4096;
        /** By the CAs' text. Java reuses a connection only for the factory that has opened it. */
        private static final Map<String, SSLSocketFactory> FACTORIES = new ConcurrentHashMap<>();

        /** Null without a CA. An https address is then checked against Java's own trust store. */
        private SSLSocketFactory sockets;
        private byte[] trusted;
        private final Optional<String> caFile;
        private final Optional<String> tokenFile;
        private final boolean hasToken;

        private Credentials(Configuration configuration) {
            tokenFile = configuration.getOptional(Options.TOKEN_FILE).or(() -> variable("SLOTKEEPER_TOKEN_FILE"));
            try {
                hasToken = token().isPresent();
            } catch (IOException error) {
                throw new IllegalConfigurationException("Cannot read Slotkeeper's token: " + error);
            }
            caFile = configuration.getOptional(Options.TLS_CA).or(() -> variable("SLOTKEEPER_TLS_CA"));
            try {
                readCa();
            } catch (IOException | GeneralSecurityException error) {
                throw new IllegalConfigurationException(
                        "Cannot read Slotkeeper's CA from %s: %s", caFile.orElse("SLOTKEEPER_TLS_CA_PEM"), error);
            }
        }

        /** Follows the CA's file. The last CAs stay in use while it is being replaced, or is damaged. */
        private synchronized SSLSocketFactory sockets() {
            try {
                if (caFile.isPresent() && Files.isRegularFile(Path.of(caFile.get()))) {
                    readCa();
                }
            } catch (IOException | GeneralSecurityException error) {
                LoggerFactory.getLogger(Api.class).debug("Could not read Slotkeeper's CA again.", error);
            }
            return sockets;
        }

        private void readCa() throws IOException, GeneralSecurityException {
            byte[] pem = caFile.isPresent()
                    ? Files.readAllBytes(Path.of(caFile.get()))
                    : variable("SLOTKEEPER_TLS_CA_PEM").map(text -> text.getBytes(UTF_8)).orElse(null);
            if (!Arrays.equals(pem, trusted)) {
                // The agent's file may also hold a key, which Java's parser refuses.
                String certificates = new String(pem, UTF_8)
                        .replaceAll("(?s)-----BEGIN [A-Z ]*KEY-----.*?-----END [A-Z ]*KEY-----", "");
                if (!FACTORIES.containsKey(certificates)) {
                    FACTORIES.put(certificates, trusting(new ByteArrayInputStream(certificates.strip().getBytes(UTF_8))));
                }
                sockets = FACTORIES.get(certificates);
                trusted = pem;
            }
        }

        /** Reads the file each time, so a new token needs no restart. */
        private Optional<String> token() throws IOException {
            Optional<String> token = variable("SLOTKEEPER_TOKEN");
            if (tokenFile.isPresent()) {
                try (InputStream in = Files.newInputStream(Path.of(tokenFile.get()))) {
                    token = Optional.of(new String(in.readNBytes(2 * TOKEN_CHARS_MAX), UTF_8));
                }
            }
            // Some editors start a file with a byte order mark.
            token = token.map(text -> text.replace("\uFEFF", "").strip());
            if (token.isPresent() && !token.get().matches("[!-~]{1," + TOKEN_CHARS_MAX + "}")) {
                throw new IOException(tokenFile.orElse("SLOTKEEPER_TOKEN") + " must hold one token of 1 to "
                        + TOKEN_CHARS_MAX + " visible ASCII characters");
            }
            return token;
        }

        private static SSLSocketFactory trusting(InputStream pem) throws IOException, GeneralSecurityException {
            KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            for (Certificate certificate : CertificateFactory.getInstance("X.509").generateCertificates(pem)) {
                store.setCertificateEntry("ca-" + store.size(), certificate);
            }
            if (store.size() == 0) {
                throw new GeneralSecurityException("there is no PEM certificate");
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return context.getSocketFactory();
        }

        private static Optional<String> variable(String name) {
            return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isEmpty());
        }
    }

    /** One call. The setters return the request. */
    public final class Request {
        private final String method;
        private final String path;
        private Map<String, ?> body;
        private String idempotencyKey;
        private Duration wait = Duration.ZERO;
        private Duration timeLimit = TIME_LIMIT;

        private Request(String method, String path) {
            this.method = method;
            this.path = path;
            this.idempotencyKey = method.equals("GET") ? null : UUID.randomUUID().toString();
        }

        public Request body(Map<String, ?> members) {
            body = members;
            return this;
        }

        /** For heartbeats and renewals, which must not be answered from an earlier try. */
        public Request withoutKey() {
            idempotencyKey = null;
            return this;
        }

        /** Declares how long the server may hold the request before it answers. */
        public Request waiting(Duration duration) {
            wait = duration;
            return this;
        }

        public Request within(Duration duration) {
            timeLimit = duration;
            return this;
        }

        public JsonNode send() throws ApiException {
            return call(this).body;
        }

        /** Returns a missing node if the servers refuse with this code. */
        public JsonNode sendUnless(String code) throws ApiException {
            try {
                return send();
            } catch (ApiException error) {
                if (error.is(code)) {
                    return MissingNode.getInstance();
                }
                throw error;
            }
        }

        /** Reads all pages of a list. The path must have a query. */
        public Listing list() throws ApiException {
            Answer page = call(this);
            Listing listing = new Listing(page.revision);
            while (true) {
                page.body.path("items").forEach(listing.items::add);
                if (!page.body.hasNonNull("next_cursor")) {
                    return listing;
                }
                String cursor = URLEncoder.encode(page.body.get("next_cursor").asText(), UTF_8);
                // Only the first page waits for a change.
                String query = path.replaceFirst("&after=.*", "");
                page = call(new Request(method, query + "&cursor=" + cursor));
            }
        }
    }

    /** All items of a list, and the revision of its first page. */
    public static final class Listing {
        public final List<JsonNode> items = new ArrayList<>();
        public final long revision;

        private Listing(long revision) {
            this.revision = revision;
        }
    }

    private static final class Answer {
        private int status;
        private JsonNode body;
        private long revision;
    }

    public Request request(String method, String path) {
        return new Request(method, path);
    }

    /** Formats a duration as the API reads it. */
    public static String text(Duration duration) {
        return duration.toMillis() + "ms";
    }

    /** Passes the data of each server-sent event to the consumer. Returns after one to two times the duration. */
    public void follow(String path, Duration duration, Consumer<JsonNode> consumer) throws IOException {
        long end = System.nanoTime() + duration.toNanos();
        HttpURLConnection connection = open(servers.current() + path, duration.toMillis());
        authorize(connection);
        connection.setRequestProperty("Accept", "text/event-stream");
        try {
            BufferedReader lines = new BufferedReader(new InputStreamReader(connection.getInputStream(), UTF_8));
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                if (line.startsWith("data:")) {
                    consumer.accept(JSON.readTree(line.substring("data:".length())));
                }
                if (System.nanoTime() - end > 0) {
                    return;
                }
            }
        } catch (SocketTimeoutException quiet) {
            // No event arrived for the whole duration.
        } finally {
            connection.disconnect();
        }
    }

    private Answer call(Request request) throws ApiException {
        long end = System.nanoTime() + request.timeLimit.plus(request.wait).toNanos();
        boolean mayHaveApplied = false;
        String failure = "no time was left";
        for (int tries = 0; millisLeft(end) > 0; tries++) {
            String server = servers.current();
            // A silent server is left quickly at first. If all are slow, each round gives them more time.
            int round = tries / servers.size();
            long patience = Math.min(FIRST_TRY_MILLIS * (round + 1L), TRY_MILLIS_MAX);
            long timeout = Math.min(millisLeft(end), request.wait.toMillis() + patience);
            try {
                Answer answer = exchange(server, request, timeout);
                if (answer.status / 100 == 2) {
                    return answer;
                }
                String code = answer.body.path("code").asText("http_" + answer.status);
                failure = answer.body.path("detail").asText(code);
                boolean isRetryable = answer.status >= 500 || answer.status == 429 || answer.status == 408;
                if (!isRetryable) {
                    String reasons = answer.body.has("reasons") ? " " + answer.body.get("reasons") : "";
                    throw new ApiException(code, failure + reasons, mayHaveApplied);
                }
            } catch (ApiException refusal) {
                throw refusal;
            } catch (IOException error) {
                failure = server + ": " + error;
                if (error instanceof SocketTimeoutException) {
                    servers.noteTimeout(server);
                }
            }
            mayHaveApplied = true;
            servers.leave(server);
            long backoff = Math.min(20L << Math.min(round, 4), millisLeft(end));
            if (!Threads.pause(Duration.ofMillis(ThreadLocalRandom.current().nextLong(Math.max(1, backoff))))) {
                break;
            }
        }
        String message = "No Slotkeeper server answered " + request.method + " " + request.path + ": " + failure;
        throw new ApiException(ApiException.UNAVAILABLE, message, mayHaveApplied);
    }

    private Answer exchange(String server, Request request, long timeoutMillis) throws IOException {
        HttpURLConnection connection = open(server + request.path, timeoutMillis);
        authorize(connection);
        connection.setRequestMethod(request.method);
        connection.setRequestProperty("Accept", "application/json");
        if (request.idempotencyKey != null) {
            connection.setRequestProperty("Idempotency-Key", request.idempotencyKey);
        }
        if (request.body != null) {
            byte[] bytes = JSON.writeValueAsBytes(request.body);
            connection.setRequestProperty("Content-Type", "application/json");
            connection.setDoOutput(true);
            // In streaming mode the JDK does not repeat the request behind the caller's back.
            connection.setFixedLengthStreamingMode(bytes.length);
            try (OutputStream out = connection.getOutputStream()) {
                out.write(bytes);
            }
        }
        Answer answer = new Answer();
        try {
            answer.status = connection.getResponseCode();
        } catch (HttpRetryException notRepeated) {
            answer.status = notRepeated.responseCode();
        }
        if (answer.status == HttpURLConnection.HTTP_UNAUTHORIZED) {
            // In streaming mode the JDK drops the body of this answer.
            connection.disconnect();
            String advice = "Slotkeeper needs a valid token. An allocation's own token ends with the allocation. Put any "
                    + "other in the file that the agent's --flink-token-file or " + Options.TOKEN_FILE.key() + " names.";
            answer.body = JSON.valueToTree(Map.of("code", "unauthenticated", "detail", advice));
            return answer;
        }
        String leader = connection.getHeaderField("slotkeeper-leader");
        if (answer.status < 500 && leader != null && connection.getHeaderField("slotkeeper-forwarded-by") != null) {
            servers.noteRelayedAnswer(server, leader);
        }
        answer.revision = connection.getHeaderFieldLong("slotkeeper-revision", 0);
        try (InputStream in = answer.status < 400 ? connection.getInputStream() : connection.getErrorStream()) {
            answer.body = JSON.readTree(in == null ? new byte[0] : in.readAllBytes());
        }
        return answer;
    }

    private Optional<String> probe(String server) {
        try {
            HttpURLConnection connection = open(server + "/livez", TRY_MILLIS_MAX);
            connection.setInstanceFollowRedirects(false);
            connection.getInputStream().close();
            return Optional.ofNullable(connection.getHeaderField("slotkeeper-node"));
        } catch (IOException | RuntimeException error) {
            // A port out of range is an unchecked exception, which would end the process.
            LoggerFactory.getLogger(Api.class).debug("Could not probe {}.", server, error);
            return Optional.empty();
        }
    }

    private void authorize(HttpURLConnection connection) throws IOException {
        credentials.token().ifPresent(token -> connection.setRequestProperty("Authorization", "Bearer " + token));
    }

    private HttpURLConnection open(String url, long timeoutMillis) throws IOException {
        HttpURLConnection connection = (HttpURLConnection) URI.create(url).toURL().openConnection(Proxy.NO_PROXY);
        SSLSocketFactory sockets = credentials.sockets();
        if (sockets != null && connection instanceof HttpsURLConnection) {
            ((HttpsURLConnection) connection).setSSLSocketFactory(sockets);
        }
        // Zero would mean no timeout.
        int timeout = (int) Math.max(1, timeoutMillis);
        connection.setConnectTimeout(Math.min(timeout, FIRST_TRY_MILLIS));
        connection.setReadTimeout(timeout);
        return connection;
    }

    private long millisLeft(long nanoTime) {
        if (keepsTrying != null) {
            return keepsTrying.getAsBoolean() ? Long.MAX_VALUE : 0;
        }
        return Duration.ofNanos(nanoTime - System.nanoTime()).toMillis();
    }
}
