package io.slotkeeper.yarn;

import java.io.IOException;
import org.apache.hadoop.yarn.api.records.ApplicationId;

/**
 * The election {@code yarn.NAME}, in whose records the servers find the ApplicationMaster.
 *
 * <p>The candidate is the application, so the client and all attempts share one lease, and a second application loses.
 */
final class Election {
    /** The record with the signed address. It is empty until the ApplicationMaster serves. */
    static final String ADDRESS = "address";
    /** The record that says why there is no address. */
    static final String STATUS = "status";
    static final long RENEWAL_MILLIS = 5_000;

    private final Program program;
    private final String name;
    private final ApplicationId candidate;

    Election(Program program, Settings settings, ApplicationId candidate) {
        this.program = program;
        this.name = "yarn." + settings.name;
        this.candidate = candidate;
    }

    /** Wins or renews the lease, and returns its term. The wait outlasts the lease of an application that has ended. */
    long hold() throws IOException, InterruptedException {
        return program.run("elections", "campaign", name, "--candidate=" + candidate, "--lease=15s", "--wait=25s")
                .get("term").asLong();
    }

    void put(String key, String value) throws IOException, InterruptedException {
        program.run("elections", "records", "put", "--term=" + hold(), "--", name, key, value);
    }

    String get(String key) throws IOException, InterruptedException {
        return program.run("elections", "records", "get", name, key).get("value").asText();
    }

    void resign() throws IOException, InterruptedException {
        program.run("elections", "resign", name, "--term=" + hold());
    }
}
