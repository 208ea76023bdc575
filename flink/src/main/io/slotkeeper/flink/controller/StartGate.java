package io.slotkeeper.flink.controller;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.Main;
import io.slotkeeper.flink.Refusal;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.DeclaredJob;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.FlinkRest;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.client.Threads;
import io.slotkeeper.flink.ha.Campaign;
import io.slotkeeper.flink.ha.LeaderSession;
import io.slotkeeper.flink.ha.LeaderWatch;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.ha.Plan;
import io.slotkeeper.flink.launch.Defaults;
import io.slotkeeper.flink.launch.Launch;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.launch.Program;
import io.slotkeeper.flink.resourcemanager.JobReport;
import io.slotkeeper.flink.scaling.InitialSize;
import io.slotkeeper.flink.scaling.ScalingRecord;
import io.slotkeeper.flink.scaling.Sizing;
import io.slotkeeper.flink.warmup.JobCode;
import io.slotkeeper.flink.warmup.Preload;
import io.slotkeeper.flink.warmup.WarmJobManager;
import java.io.IOException;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.configuration.StateBackendOptions;
import org.apache.flink.runtime.checkpoint.CheckpointException;
import org.apache.flink.runtime.checkpoint.CheckpointFailureReason;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;
import org.apache.flink.shaded.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.flink.util.ExceptionUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Decides when a JobManager may lead. One of {@code flink apply} follows its controller's {@link ApplicationState}. */
public final class StartGate implements Campaign.Gate {
    private static final Logger LOG = LoggerFactory.getLogger(StartGate.class);
    private static final Duration WAIT = Duration.ofSeconds(3);
    /** How long a standby lets the early leader campaign alone. */
    private static final Duration HEAD_START = Duration.ofSeconds(2);
    /** How long the end of a run waits for Flink to archive the job. */
    static final Duration ARCHIVE_WAIT = Duration.ofSeconds(15);

    private final Configuration configuration;
    private final boolean isManaged;
    private final Election controller;
    private final Election cluster;
    private final Thread watcher = Threads.create("run-watch", this::exitWhenRunEnds);
    private boolean needsMark;
    private boolean hasGivenHeadStart;
    private volatile boolean holdsCheckpoints;
    private volatile ApplicationState lastState = new ApplicationState();
    /** The run of the current term, and how its job must restore. */
    private volatile ApplicationState.Run entered;
    private volatile SavepointRestoreSettings order;
    /** What the program of an early leader was told in place of the order, or null. */
    private volatile SavepointRestoreSettings earlyOrder;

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
        Optional<ApplicationState.Run> run = ownRun();
        if (run.isPresent()) {
            if (!hasGivenHeadStart && !needsMark && run.get().earlyLeader != null && earlyOrder == null) {
                Threads.pause(HEAD_START);
            }
            hasGivenHeadStart = true;
            return true;
        }
        standBy();
        controller.listAfter(ApplicationState.KEY, revision, WAIT);
        return false;
    }

    @Override
    public boolean leadsEarly() throws ApiException {
        Optional<ApplicationState.Run> next =
                readState().map(state -> state.next).filter(run -> Launch.allocationId().equals(run.earlyLeader));
        if (next.isEmpty()) {
            return false;
        }

        ApplicationState.Run run = next.get();
        boolean isGiven = run.from != null || run.startsEmpty;
        setOrder(run, isGiven ? run.from : RestorePoint.read(cluster).map(point -> point.path).orElse(null));
        earlyOrder = order;
        // The submission lasts until the running job has saved its state. The controller limits that time.
        configuration.setString("client.timeout", "1 d");
        return true;
    }

    /** Tells the leader and the controller that this JobManager could take over at once. */
    @Override
    public void standBy() {
        try {
            if (needsMark) {
                WarmJobManager.standBy(configuration);
                new Inbox(configuration).mark(Inbox.CAN_LEAD_EARLY);
                needsMark = false;
            }
        } catch (ApiException error) {
            LOG.info("Could not report this standby: {}", error.getMessage());
        }
    }

    /** Checks again after a win, and sets the path that the job starts from if Flink has no record of it. */
    @Override
    public boolean enter() throws ApiException {
        Preload.stop();
        Optional<ApplicationState.Run> run = isManaged ? ownRun() : Optional.empty();
        if (run.isEmpty()) {
            return !isManaged;
        }
        // An early leader has told Flink that there is no job to recover.
        boolean isEarly = earlyOrder != null && !watcher.isAlive();
        if (isEarly && !cluster.list(LeaderWatch.PREFIX).isEmpty()) {
            Main.stepDown("another JobManager has started the job");
        }

        Optional<String> own = RestorePoint.read(cluster).filter(point -> point.isOf(run.get())).map(point -> point.path);
        if (own.isEmpty() && run.get().hasCheckpoint) {
            Main.exitWith(new IllegalStateException(Controller.STATE_LOST));
        }
        setOrder(run.get(), own.orElse(run.get().from));
        holdsCheckpoints = run.get().holdsCheckpoints;
        if (!watcher.isAlive()) {
            watcher.start();
        }
        return true;
    }

    private void setOrder(ApplicationState.Run run, String path) throws ApiException {
        // Flink passes this same object to `main()`.
        if (path != null) {
            configuration.setString(Submission.PATH, path);
        } else if (earlyOrder != null) {
            configuration.removeKey(Submission.PATH);
        }
        if (run.dropsUnknownState) {
            configuration.setString(Submission.DROPS_STATE, "true");
        }
        if (configuration.contains(Options.APPLICATION_SQL)) {
            configuration.set(Options.UNDIVIDED_SQL, lastState.isUndivided(configuration.get(Options.APPLICATION_SQL)));
            configuration.set(Options.AFTER_FAILOVER, run == lastState.run && cluster.get(Submission.KEY).isPresent());
        }

        entered = run;
        order = SavepointRestoreSettings.fromConfiguration(configuration);
    }

    /** Examines the job that the program submits, before Flink stores and starts it. An early leader waits here. */
    public void admit(Plan plan, Election records, Leadership leadership) throws IOException, Refusal {
        if (configuration.get(Options.LAUNCHED)) {
            Defaults.setRestartStrategy(plan, configuration);
        }

        if (isManaged) {
            Submission submission = examine(plan, leadership);
            records.read(Submission.KEY, Submission.class).ifPresent(submission::follow);
            records.putJson(leadership.term, Submission.KEY, submission);
            if (submission.isRefused) {
                throw new Refusal(submission.difference);
            }
        }

        if (configuration.get(Options.LAUNCHED)) {
            records.put(leadership.term, JobCode.KEY, JobCode.of(configuration, plan), Api.TIME_LIMIT);
        }
    }

    private Submission examine(Plan plan, Leadership leadership) throws IOException {
        // A failover must not fail a version that has become stable meanwhile.
        boolean isStrict = entered.isStrict && !entered.hasCheckpoint;
        boolean followsEarlyOrder =
                leadership.isEarly() || earlyOrder != null && Submission.areSame(plan.restore(), earlyOrder);
        Submission submission = Submission.of(plan, followsEarlyOrder ? earlyOrder : order, isStrict);
        submission.sizeProblem = resize(plan).orElse(null);
        if (Options.isAdaptive(configuration) || leadership.isEarly() || order.allowNonRestoredState()) {
            examineGraph(plan, submission, leadership.isEarly());
        }

        if (leadership.isEarly()) {
            reportPrepared(plan, submission);
            if (!leadership.awaitElection()) {
                throw new IOException("The JobManager ends before it has been elected.");
            }
        }

        Submission.enforce(plan, order, configuration, entered.reusesFiles);
        return submission;
    }

    /** For an early leader, this also warms up the code that builds the job's graph. */
    private void examineGraph(Plan plan, Submission submission, boolean isEarly) throws ApiException {
        JobGraph graph;
        try {
            graph = plan.graph(Program.userCode());
        } catch (Exception error) {
            LOG.info("Could not examine the job's graph: {}", error.toString());
            return;
        }
        submission.rescalable = Rescaling.verticesOf(graph, configuration);

        boolean mayDropState = order.allowNonRestoredState();
        if (submission.isRefused || !order.restoreSavepoint() || !isEarly && !mayDropState) {
            return;
        }
        String given = isEarly ? entered.from : order.getRestorePath();
        Optional<StateFit> fit = Snapshot.examine(cluster, given, path -> new StateFit(Snapshot.read(path), graph));
        submission.stateLoss = fit.flatMap(StateFit::loss).orElse(null);

        // Once the old job has stopped, Flink's own verdict counts.
        Optional<String> refusal = fit.flatMap(known -> known.refusal(mayDropState));
        if (isEarly && refusal.isPresent()) {
            submission.difference = refusal.get();
            submission.isRefused = true;
        }
    }

    private void reportPrepared(Plan plan, Submission submission) throws IOException {
        if (submission.isRefused) {
            Preparation.fail(configuration, submission.difference);
        }

        new Inbox(configuration).put(JobCode.KEY, JobCode.of(configuration, plan));
        Preparation prepared = new Preparation();
        prepared.backend = submission.options.get(StateBackendOptions.STATE_BACKEND.key());
        prepared.write(configuration);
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
                        archiveJob();
                        LeaderSession.newest().ifPresent(session -> session.resign(cluster));
                        Main.stepDown("the controller ends this run");
                    }
                }
            } catch (ApiException error) {
                LOG.debug("Could not read the controller's state.", error);
                revision = 0;
            }
        } while (revision != 0 || Threads.pause(WAIT));
    }

    /** Flink archives only a job that has ended, and then ends this process. The job's checkpoints stay. */
    private void archiveJob() {
        if (!Options.archivesJobs(configuration)) {
            return;
        }

        try {
            new FlinkRest(configuration, LeaderWatch.restAddress(cluster).orElseThrow(IOException::new)).cancelJobs();
        } catch (IOException error) {
            LOG.info("Did not cancel the job, which may have ended already: {}", error.toString());
        }
        Threads.pause(ARCHIVE_WAIT);
    }

    public boolean holdsCheckpoints() {
        return holdsCheckpoints;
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

    /** The savepoints and checkpoints that the application's runs have started from or stopped with. */
    public Set<String> earlierPoints() {
        return lastState.earlierPoints();
    }

    private Optional<ApplicationState> readState() throws ApiException {
        Optional<ApplicationState> state = controller.read(ApplicationState.KEY, ApplicationState.class);
        lastState = state.orElse(lastState);
        return state;
    }

    private Optional<ApplicationState.Run> ownRun() throws ApiException {
        Optional<ApplicationState.Run> run = readState()
                .filter(state -> state.mayLead(configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID)))
                .map(state -> state.run);
        return run.isPresent() && cluster.get("result").isEmpty() ? run : Optional.empty();
    }
}
