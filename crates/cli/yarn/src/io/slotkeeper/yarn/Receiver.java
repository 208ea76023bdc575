package io.slotkeeper.yarn;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.ByteArrayInputStream;
import java.io.DataInputStream;
import java.io.File;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.MessageDigest;
import java.security.PrivateKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.concurrent.Executors;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import org.apache.commons.io.FileUtils;

/** Serves the three calls of the provider {@code webhook} over TLS. {@code docs/operating/pools.md} has the protocol. */
final class Receiver {
    private static final int BODY_BYTES_MAX = 256 << 10;
    private static final long CLOCK_SKEW_SECONDS = 300;

    private final Signer signer;
    private final Launcher launcher;
    private final Workers workers;

    Receiver(Signer signer, Launcher launcher, Workers workers) {
        this.signer = signer;
        this.launcher = launcher;
        this.workers = workers;
    }

    /** Returns the URL and the CA as JSON. Each attempt has a CA of its own. */
    String listen(Program program, int port) throws IOException, InterruptedException, GeneralSecurityException {
        String host = System.getenv("NM_HOST");
        program.run("tls", "ca", "--dir=tls", "--days=3650");
        program.run("tls", "cert", "master", "--dir=tls", "--days=3650", "--host=" + host);
        String ca = readPem("ca");
        SSLContext tls = tlsContext();
        FileUtils.deleteDirectory(new File("tls"));

        // Without a limit, a client that sends half a request keeps a thread for ever.
        System.setProperty("sun.net.httpserver.maxReqTime", "30");
        System.setProperty("sun.net.httpserver.nodelay", "true");
        HttpsServer server = HttpsServer.create(new InetSocketAddress(port), 0);
        server.setHttpsConfigurator(new HttpsConfigurator(tls));
        // The leader has up to 32 starts and stops in flight, and one list.
        server.setExecutor(Executors.newFixedThreadPool(40));
        server.createContext("/", this::serve);
        server.start();

        String url = "https://" + host + ":" + server.getAddress().getPort() + "/";
        return Settings.JSON.createObjectNode().put("url", url).put("ca", ca).toString();
    }

    private static String readPem(String name) throws IOException {
        return new String(Files.readAllBytes(Paths.get("tls", name + ".pem")), UTF_8);
    }

    private static SSLContext tlsContext() throws IOException, GeneralSecurityException {
        byte[] encodedKey = Base64.getMimeDecoder().decode(readPem("master-key").replaceAll("-----.*-----", ""));
        PrivateKey key = KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(encodedKey));
        Certificate certificate = CertificateFactory.getInstance("X.509")
                .generateCertificate(new ByteArrayInputStream(readPem("master").getBytes(UTF_8)));

        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        store.setKeyEntry("master", key, new char[0], new Certificate[] {certificate});
        KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(store, new char[0]);

        SSLContext context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), null, null);
        return context;
    }

    private void serve(HttpExchange exchange) throws IOException {
        String length = header(exchange, "Content-Length");
        if (!length.matches("[0-9]{1,9}") || Integer.parseInt(length) > BODY_BYTES_MAX) {
            answer(exchange, 413, "a request needs a Content-Length of at most 256 KiB");
            return;
        }
        byte[] body = new byte[Integer.parseInt(length)];
        new DataInputStream(exchange.getRequestBody()).readFully(body);
        if (!isSigned(exchange, body)) {
            answer(exchange, 401, "the signature is wrong, or its time is more than five minutes off");
            return;
        }

        try {
            answer(exchange, 200, perform(Settings.JSON.readTree(body)));
        } catch (JsonProcessingException error) {
            // The parser's message quotes the body, which may hold a token.
            answer(exchange, 400, "the body is not JSON");
        } catch (Refusal | IllegalArgumentException error) {
            answer(exchange, 400, Refusal.describe(error));
        } catch (IOException | InterruptedException error) {
            answer(exchange, 500, Refusal.describe(error));
        }
    }

    private boolean isSigned(HttpExchange exchange, byte[] body) {
        String timestamp = header(exchange, "Slotkeeper-Timestamp");
        byte[] expected = ("sha256=" + signer.sign(timestamp, body)).getBytes(UTF_8);
        return timestamp.matches("[0-9]{1,12}")
                && Math.abs(Long.parseLong(timestamp) - System.currentTimeMillis() / 1000) <= CLOCK_SKEW_SECONDS
                && MessageDigest.isEqual(expected, header(exchange, "Slotkeeper-Signature").getBytes(UTF_8));
    }

    private String perform(JsonNode call) throws IOException, InterruptedException {
        String keyPrefix = label(call, "cluster") + ".";
        switch (call.path("action").asText()) {
            case "start":
                launcher.start(keyPrefix + label(call.path("worker"), "worker_id"), call.path("worker"));
                return "{}";
            case "stop":
                launcher.stop(keyPrefix + label(call, "worker_id"));
                return "{}";
            case "list":
                return "{\"workers\":" + workers.list(keyPrefix) + "}";
            default:
                throw new Refusal("`action` is not start, stop or list");
        }
    }

    /** Marks and ids become parts of paths. */
    private static String label(JsonNode object, String member) throws Refusal {
        String text = object.path(member).asText();
        if (!text.matches("[a-z0-9-]{1,63}")) {
            throw new Refusal("`" + member + "` is not a DNS label");
        }
        return text;
    }

    private static String header(HttpExchange exchange, String name) {
        String value = exchange.getRequestHeaders().getFirst(name);
        return value == null ? "" : value;
    }

    private static void answer(HttpExchange exchange, int status, String text) throws IOException {
        byte[] bytes = text.getBytes(UTF_8);
        try {
            exchange.sendResponseHeaders(status, bytes.length);
            exchange.getResponseBody().write(bytes);
        } finally {
            exchange.close();
        }
    }
}
