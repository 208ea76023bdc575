package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.launch.Launch;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The inbox's record {@code preparation}: how the program of an early leader has fared. */
public final class Preparation {
    private static final Logger LOG = LoggerFactory.getLogger(Preparation.class);
    private static final String KEY = "preparation";

    String allocationId;
    /** Null if its job waits for the state. */
    String failure;
    /** The state backend of that job, or null. */
    String backend;

    static Optional<Preparation> of(Inbox inbox, ApplicationState.Run run) throws ApiException {
        return inbox.election.read(KEY, Preparation.class).filter(found -> found.allocationId.equals(run.earlyLeader));
    }

    void write(Configuration configuration) throws ApiException {
        allocationId = Launch.allocationId();
        new Inbox(configuration).put(KEY, Api.JSON.valueToTree(this).toString());
    }

    /** Ends the process, which has nothing to clean up. */
    public static void fail(Configuration configuration, String cause) {
        Preparation failed = new Preparation();
        failed.failure = cause;
        try {
            failed.write(configuration);
        } catch (ApiException error) {
            LOG.warn("Could not report the failure.", error);
        }
        Main.stepDown("this version has failed: " + cause);
    }
}
