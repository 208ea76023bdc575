package io.slotkeeper.flink.launch;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.slotkeeper.flink.client.Inbox;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.SecurityOptions;

/**
 * Closes Flink's ports with mutual TLS. All processes of a cluster show one certificate, and trust only that.
 *
 * <p>Flink configures two sides: {@code internal} for RPC, blobs and data, and {@code rest}.
 */
public final class Tls {
    /** A launch with TLS sets this variable, so that an agent of 0.7.0 refuses the launch. */
    public static final String VARIABLE = "SLOTKEEPER_FLINK_TLS";

    private static final String RECORD = "tls-key";
    /** The agent reads this file for {@code flink ui}. */
    private static final String KEY_FILE = "flink-key.pem";
    private static final String STORE_FILE = "flink-key.jks";
    /** Java opens this type without the slow key derivation of PKCS12. */
    private static final String STORE_TYPE = "JKS";
    /** Only the file's permissions protect the key. */
    private static final String PASSWORD = "slotkeeper";
    /** For an ECDSA key, in TLS 1.2 and 1.3. Java computes both with the processor's AES instructions. */
    private static final List<String> CIPHERS = List.of("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_AES_128_GCM_SHA256");
    private static final String NETTY_HOST_CHECK =
            "org.apache.flink.shaded.netty4.io.netty.handler.ssl.defaultEndpointVerificationAlgorithm";
    private static final String PREFIX = "security.ssl.";
    private static final String INTERNAL = PREFIX + "internal.";
    private static final String REST = PREFIX + "rest.";

    private Tls() {}

    /** Fetches the cluster's key, and sets the options of each side that the user has left alone. Blocks. */
    public static void applyTo(Configuration configuration) throws IOException {
        boolean closesInternal = usesKey(configuration, INTERNAL);
        boolean closesRest = usesKey(configuration, REST);
        if (!closesInternal && !closesRest) {
            return;
        }

        String pem = new Inbox(configuration).election.get(RECORD)
                .orElseThrow(() -> new IOException("The key of the Flink cluster's ports has been deleted."))
                .path("value").asText();
        writePrivate(STORE_FILE, storeFor(pem));

        // The user's ciphers come first, but may all need an RSA key.
        Set<String> ciphers = new LinkedHashSet<>(List.of(configuration.get(SecurityOptions.SSL_ALGORITHMS).split(",")));
        ciphers.addAll(CIPHERS);
        configuration.set(SecurityOptions.SSL_ALGORITHMS, String.join(",", ciphers));

        if (closesInternal) {
            enable(configuration, INTERNAL);
            // Flink 2.3.0 compares the certificate with the host name of a TaskManager, by mistake (FLINK-40727).
            System.setProperty(NETTY_HOST_CHECK, "NONE");
        }
        if (closesRest) {
            enable(configuration, REST);
            setDefault(configuration, REST + "authentication-enabled", "true");
            setDefault(configuration, REST + "verify-hostname", "false");
            writePrivate(KEY_FILE, pem.getBytes(UTF_8));
        }
    }

    /** Whether {@link #applyTo} has given the REST port the cluster's key. */
    public static boolean closesRest(Configuration configuration) {
        return configuration.getString(REST + "keystore", "").equals(storePath());
    }

    /** A side is the user's if the user has switched it off, or has switched it on with a key store. */
    private static boolean usesKey(Configuration configuration, String side) {
        // Flink 1.20 has one switch for both sides too.
        String isEnabled = configuration.getString(side + "enabled", configuration.getString(PREFIX + "enabled", null));
        boolean hasOwnStore = configuration.containsKey(side + "keystore") || configuration.containsKey(PREFIX + "keystore");
        return configuration.get(Options.TLS) && (isEnabled == null || Boolean.parseBoolean(isEnabled) && !hasOwnStore);
    }

    private static void enable(Configuration configuration, String side) {
        configuration.setString(side + "enabled", "true");
        configuration.setString(side + "key-password", PASSWORD);
        for (String store : List.of("keystore", "truststore")) {
            configuration.setString(side + store, storePath());
            configuration.setString(side + store + "-type", STORE_TYPE);
            configuration.setString(side + store + "-password", PASSWORD);
        }
    }

    private static void setDefault(Configuration configuration, String key, String value) {
        configuration.setString(key, configuration.getString(key, value));
    }

    private static String storePath() {
        return Launch.scratchDirectory().resolve(STORE_FILE).toString();
    }

    /** Java trusts the certificate of a key, so the result is also the trust store. */
    private static byte[] storeFor(String pem) throws IOException {
        try {
            PrivateKey key = KeyFactory.getInstance("EC")
                    .generatePrivate(new PKCS8EncodedKeySpec(block(pem, "PRIVATE KEY")));
            Certificate certificate = CertificateFactory.getInstance("X.509")
                    .generateCertificate(new ByteArrayInputStream(block(pem, "CERTIFICATE")));

            KeyStore store = KeyStore.getInstance(STORE_TYPE);
            store.load(null, null);
            store.setKeyEntry("key", key, PASSWORD.toCharArray(), new Certificate[] {certificate});
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            store.store(bytes, PASSWORD.toCharArray());
            return bytes.toByteArray();
        } catch (GeneralSecurityException error) {
            throw new IOException("The key of the Flink cluster's ports is damaged.", error);
        }
    }

    private static byte[] block(String pem, String label) throws GeneralSecurityException {
        Matcher found = Pattern.compile("-----BEGIN " + label + "-----([^-]+)-----END").matcher(pem);
        if (!found.find()) {
            throw new GeneralSecurityException("There is no " + label + ".");
        }
        return Base64.getMimeDecoder().decode(found.group(1));
    }

    /** Only its owner can open a temporary file. Another thread may be reading the earlier file. */
    private static void writePrivate(String name, byte[] content) throws IOException {
        Path draft = Files.write(Files.createTempFile(Launch.scratchDirectory(), name, null), content);
        Files.move(draft, draft.resolveSibling(name), StandardCopyOption.ATOMIC_MOVE);
    }
}
