package io.slotkeeper.yarn;

import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

/** Signs with the secret that the servers and the ApplicationMaster share. */
final class Signer {
    private final SecretKeySpec key;

    Signer(byte[] secret) {
        key = new SecretKeySpec(secret, "HmacSHA256");
    }

    /** The hexadecimal HMAC of the prefix, a dot and the body. */
    String sign(String prefix, byte[] body) {
        try {
            Mac mac = Mac.getInstance(key.getAlgorithm());
            mac.init(key);
            mac.update((prefix + ".").getBytes(StandardCharsets.UTF_8));
            return String.format("%064x", new BigInteger(1, mac.doFinal(body)));
        } catch (GeneralSecurityException error) {
            throw new IllegalStateException("every Java has HMAC-SHA256", error);
        }
    }
}
