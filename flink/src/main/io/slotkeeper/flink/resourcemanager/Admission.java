package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Stopwatch;
import io.slotkeeper.flink.controller.RunView;
import io.slotkeeper.flink.launch.Options;
import java.time.Duration;
import java.util.Comparator;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.flink.configuration.Configuration;

/**
 * Keeps the JobManagers of applications from holding all the room that their first TaskManagers need.
 *
 * <p>Only a running JobManager knows what its TaskManagers need. So a leader that gets none gives its room back, and
 * waits behind the other applications' TaskManagers.
 */
final class Admission {
    private static final Duration PATIENCE = Duration.ofSeconds(10);
    /** A tenant does not see the applications of other queues. The random part keeps two from leaving together. */
    private static final Duration BLIND_PATIENCE = Duration.ofSeconds(ThreadLocalRandom.current().nextInt(300, 600));

    private final Configuration configuration;
    private final WorkerJob workers;
    private final DeclaredJob jobManagers;
    private final int priority;
    private final Stopwatch waited = new Stopwatch();
    private boolean isAdmitted;

    Admission(Configuration configuration, WorkerJob workers) {
        this.configuration = configuration;
        this.workers = workers;
        jobManagers = new DeclaredJob(configuration, DeclaredJob.JOBMANAGERS);
        priority = configuration.get(Options.PRIORITY);
        isAdmitted = !Options.isApplication(configuration) || priority == Integer.MIN_VALUE;
    }

    void step(boolean hasTaskManager, boolean wantsTaskManager) throws ApiException {
        if (isAdmitted) {
            return;
        }

        if (hasTaskManager) {
            if (jobManagers.hasPriority(priority - 1)) {
                jobManagers.put(configuration.get(Options.QUEUE), priority + 1);
            }
            isAdmitted = true;
        } else if (!wantsTaskManager) {
            waited.reset();
        } else if (waited.exceeds(PATIENCE) && lacksRoom() && mustGiveWay()) {
            jobManagers.put(configuration.get(Options.QUEUE), priority - 1);
            Main.stepDown("there is no room for a TaskManager, and another application may need this JobManager's");
        }
    }

    /** At the lower priority, a JobManager gets only room that its queue's waiting TaskManagers cannot use. */
    private boolean mustGiveWay() throws ApiException {
        return waited.exceeds(BLIND_PATIENCE) || !jobManagers.hasPriority(priority - 1) && anotherGoesFirst();
    }

    private boolean lacksRoom() throws ApiException {
        String cause = workers.explanation().at("/causes/0/cause").asText("ready");
        return !cause.matches(RunView.ROOM_IS_COMING) && !cause.matches(RunView.ROOM_NEVER_COMES);
    }

    /** Of the clusters whose job waits, the one that has started first stays. */
    private boolean anotherGoesFirst() throws ApiException {
        return new Api(configuration).request("GET", "/v1/flink?limit=1000").list().items.stream()
                .filter(cluster -> cluster.path("state").asText().equals("running"))
                .filter(cluster -> cluster.at("/jobs/0/state").asText().equals("waiting"))
                .min(Comparator.comparing(cluster -> cluster.at("/jobs/0/started_at").asText()))
                .filter(first -> !first.path("name").asText().equals(configuration.get(Options.CLUSTER)))
                .isPresent();
    }
}
