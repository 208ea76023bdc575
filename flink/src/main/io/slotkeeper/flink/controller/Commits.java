package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.metrics.FailedCommit;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;

/**
 * Judges the TaskManagers' reports of failed commits.
 *
 * <p>A commit is lost if its task goes on to a later checkpoint. A task that restarts before that tries it again.
 */
final class Commits {
    private final Deployment deployment;
    /** It stays although its record changes, because a sink may fail after every checkpoint. */
    private FailedCommit undecided;

    Commits(Deployment deployment) {
        this.deployment = deployment;
    }

    boolean hasUndecided() {
        return undecided != null;
    }

    void step() throws ApiException {
        for (JsonNode record : deployment.inbox.election.list("commit.")) {
            FailedCommit failed = Election.parse(record, FailedCommit.class);
            if (record.path("key").asText().equals(FailedCommit.AT_RESTORE)) {
                noteUnconfirmed(failed);
            } else if (undecided == null && isNewer(failed, deployment.state.lostCommit)
                    && isNewer(failed, deployment.state.unconfirmedCommit)) {
                undecided = failed;
            }
        }

        if (undecided != null) {
            decide();
        }
    }

    private void decide() throws ApiException {
        ApplicationState.Run run = deployment.state.run;
        JsonNode job = run != null && run.id.equals(undecided.clusterId) ? deployment.view(run).job() : null;
        if (job == null || job.path("running_since").asLong() > undecided.at) {
            noteUnconfirmed(undecided);
            undecided = null;
            return;
        }

        long checkpointBegan = job.path("checkpoint_at").asLong() - job.path("checkpoint_duration_ms").asLong();
        if (job.has("running_since") && checkpointBegan > undecided.at) {
            noteLost();
        }
    }

    /** The job has gone on, or has finished, so nothing tries an undecided commit again. */
    void noteLost() throws ApiException {
        if (undecided != null) {
            deployment.state.lostCommit = undecided;
            deployment.state.warn("output is lost: `" + undecided.sink + "` has given up a commit; its log says why");
            undecided = null;
            deployment.save();
        }
    }

    private void noteUnconfirmed(FailedCommit failed) throws ApiException {
        if (isNewer(failed, deployment.state.unconfirmedCommit)) {
            deployment.state.unconfirmedCommit = failed;
            deployment.state.warn("a commit of `" + failed.sink + "` has failed around a restart; "
                    + "that output is lost unless another try has succeeded");
            deployment.save();
        }
    }

    private static boolean isNewer(FailedCommit failed, FailedCommit known) {
        return known == null || failed.at > known.at;
    }
}
