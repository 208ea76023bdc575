package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.ha.Campaign;
import io.slotkeeper.flink.ha.Plan;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.Preload;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.scaling.InitialSize;
import io.slotkeeper.flink.scaling.ScalingRecord;
import io.slotkeeper.flink.scaling.Sizing;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.StateChangelogOptions;
import org.apache.flink.runtime.checkpoint.CheckpointException;
import org.apache.flink.runtime.checkpoint.CheckpointFailureReason;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.ExceptionUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Decides when a JobManager may lead. One of {@code flink apply} follows its controller's {@link ApplicationState}. */
public final class StartGate implements Campaign.Gate {
    private static final Logger LOG = LoggerFactory.getLogger(StartGate.class);
    private static final Duration WAIT = Duration.ofSeconds(3);

    private final Configuration configuration;
    private final boolean isManaged;
    private final Election controller;
    private final Election cluster;
    private final Thread watcher = Threads.create("run-watch", this::exitWhenRunEnds);
    private boolean needsMark;
    private volatile boolean holdsCheckpoints;
    /** The run of the current term, and how its job must restore. */
    private volatile ApplicationState.Run entered;
    private volatile SavepointRestoreSettings order;

    public StartGate(Configuration configuration) {
        this.configuration = configuration;
        isManaged = configuration.get(Options.MANAGED);
        controller = new Election(configuration, DeclaredJob.CONTROLLER);
        cluster = new Election(configuration);
        needsMark = configuration.get(Options.LAUNCHED);
    }

    @Override
    public boolean mayCampaign() throws ApiException {
        if (!isManaged) {
            return true;
        }
        long revision = controller.listAfter(ApplicationState.KEY, 0, Duration.ZERO).revision;
        if (ownRun().isPresent()) {
            return true;
        }
        standBy();
        controller.listAfter(ApplicationState.KEY, revision, WAIT);
        return false;
    }

    /** Tells the leader and the controller that this JobManager could take over at once. */
    @Override
    public void standBy() {
        try {
            if (needsMark) {
                Preload.packages(Preload.JOBMANAGER);
                new Inbox(configuration).markReady();
                needsMark = false;
            }
        } catch (ApiException error) {
            LOG.info("Could not report this standby: {}", error.getMessage());
        }
    }

    /** Checks again after a win, and sets the path that the job starts from if Flink has no record of it. */
    @Override
    public boolean enter() throws ApiException {
        Optional<ApplicationState.Run> run = isManaged ? ownRun() : Optional.empty();
        if (run.isEmpty()) {
            return !isManaged;
        }
        Optional<String> own = RestorePoint.read(cluster).filter(point -> point.isOf(run.get())).map(point -> point.path);
        if (own.isEmpty() && run.get().hasCheckpoint) {
            Main.exitWith(new IllegalStateException(Controller.STATE_LOST));
        }
        // Flink passes this same object to `main()`.
        own.or(() -> Optional.ofNullable(run.get().from))
                .ifPresent(path -> configuration.setString(Submission.PATH, path));
        if (run.get().dropsUnknownState) {
            configuration.setString(Submission.DROPS_STATE, "true");
        }
        entered = run.get();
        order = SavepointRestoreSettings.fromConfiguration(configuration);
        holdsCheckpoints = run.get().holdsCheckpoints;
        if (!watcher.isAlive()) {
            watcher.start();
        }
        return true;
    }

    /** Examines the job that the program submits, before Flink stores and starts it. */
    public void admit(Plan plan, Election records, long term) throws ApiException, Refusal {
        if (!isManaged) {
            return;
        }
        boolean usesChangelog = configuration.get(StateChangelogOptions.ENABLE_STATE_CHANGE_LOG);
        // A failover must not fail a version that has become stable meanwhile.
        boolean isStrict = entered.isStrict && !entered.hasCheckpoint;
        Submission submission = Submission.enforce(plan, order, usesChangelog, isStrict);
        submission.checkTransactions(plan, isStrict);
        submission.sizeProblem = resize(plan).orElse(null);
        records.putJson(term, Submission.KEY, submission);
        if (submission.isRefused) {
            throw new Refusal(submission.difference);
        }
    }

    /** Returns the problem if the job cannot be given its size. The autoscaler then rescales it later. */
    private Optional<String> resize(Plan plan) throws ApiException {
        Map<String, Integer> chosen = ScalingRecord.read(controller).parallelism;
        if (chosen.isEmpty() || plan.isBatch()) {
            return Optional.empty();
        }
        Optional<Sizing.Settings> settings =
                controller.read(Deployment.VERSION + entered.version, Specification.class)
                        .map(specification -> specification.autoscale)
                        .filter(Sizing.Settings::applies);
        try {
            if (settings.isPresent()) {
                InitialSize.apply(plan, chosen, settings.get());
            }
            return Optional.empty();
        } catch (Exception error) {
            LOG.warn("Could not give the job its chosen parallelism.", error);
            return Optional.of(JobReport.rootCause(ExceptionUtils.stringifyException(error)));
        }
    }

    private void exitWhenRunEnds() {
        long revision = 0;
        do {
            try {
                Api.Listing listing =
                        controller.listAfter(ApplicationState.KEY, revision, revision == 0 ? Duration.ZERO : WAIT);
                revision = listing.revision;
                for (JsonNode record : listing.items) {
                    if (Election.parse(record, ApplicationState.class).phase == ApplicationState.Phase.SWITCHING) {
                        Main.stepDown("the controller ends this run");
                    }
                }
            } catch (ApiException error) {
                LOG.debug("Could not read the controller's state.", error);
                revision = 0;
            }
        } while (revision != 0 || Threads.pause(WAIT));
    }

    /** Refuses a checkpoint of a version that may still be rolled back. */
    public void admitCheckpoint() throws CheckpointException {
        try {
            holdsCheckpoints = holdsCheckpoints && ownRun().map(run -> run.holdsCheckpoints).orElse(true);
        } catch (ApiException error) {
            LOG.info("Could not read the controller's state: {}", error.getMessage());
        }
        if (holdsCheckpoints) {
            // Flink does not count this reason towards the tolerable failures.
            throw new CheckpointException(
                    "the new version has not run for `stable_after` yet.",
                    CheckpointFailureReason.NOT_ALL_REQUIRED_TASKS_RUNNING);
        }
    }

    private Optional<ApplicationState.Run> ownRun() throws ApiException {
        Optional<ApplicationState.Run> run = controller.read(ApplicationState.KEY, ApplicationState.class)
                .filter(state -> state.mayLead(configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID)))
                .map(state -> state.run);
        return run.isPresent() && cluster.get("result").isEmpty() ? run : Optional.empty();
    }
}
