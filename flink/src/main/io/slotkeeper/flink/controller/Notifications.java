package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.launch.Options;
import java.time.Instant;
import java.time.temporal.ChronoUnit;

/**
 * Reports failures through the record {@code notification}. The servers send one message for each new value.
 *
 * <p>The text is stored in the state together with its failure, and is copied to the record before the next
 * failure can replace it. So a controller that is killed neither loses nor repeats a message.
 */
final class Notifications {
    private static final String KEY = "notification";

    private final Deployment deployment;
    private String published;

    Notifications(Deployment deployment) {
        this.deployment = deployment;
    }

    /**
     * Puts a failure into the state, if its version or the one that it replaces asks for that. The outcome
     * must not quote an exception or an option, because those can hold secrets.
     */
    void noteFailure(int version, String outcome) throws ApiException {
        ApplicationState state = deployment.state;
        if (isWantedBy(version) || isWantedBy(state.version) || isWantedBy(state.stableVersion)) {
            // The milliseconds tell two failures of one version apart.
            state.notification = "version " + version + " failed at " + Instant.now().truncatedTo(ChronoUnit.MILLIS)
                    + " and " + outcome + "; `slotkeeper flink get " + deployment.configuration.get(Options.CLUSTER)
                    + "` shows the cause";
        }
    }

    private boolean isWantedBy(int version) throws ApiException {
        return version != 0 && deployment.specification(version).notifiesFailure;
    }

    /** Copies the text to the record. The caller must have stored the state. */
    void publish() throws ApiException {
        String text = deployment.state.notification;
        if (text != null && !text.equals(published)) {
            deployment.election.put(deployment.term, KEY, text, Api.TIME_LIMIT);
            published = text;
        }
    }
}
