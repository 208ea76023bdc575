package io.slotkeeper.flink.ha;

import io.slotkeeper.flink.ApiException;
import io.slotkeeper.flink.BorrowedState;
import io.slotkeeper.flink.RelativeFiles;
import io.slotkeeper.flink.client.Api;
import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.client.Inbox;
import io.slotkeeper.flink.controller.RestorePoint;
import io.slotkeeper.flink.controller.Snapshot;
import io.slotkeeper.flink.controller.StartGate;
import io.slotkeeper.flink.controller.TransactionTimes;
import io.slotkeeper.flink.launch.Options;
import io.slotkeeper.flink.warmup.Preload;
import java.io.IOException;
import java.io.Serializable;
import java.time.Duration;
import java.util.Collection;
import java.util.Comparator;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.HighAvailabilityOptions;
import org.apache.flink.core.fs.Path;
import org.apache.flink.runtime.checkpoint.CompletedCheckpoint;
import org.apache.flink.runtime.checkpoint.CompletedCheckpointStore;
import org.apache.flink.runtime.checkpoint.DefaultCompletedCheckpointStoreUtils;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesUtils;
import org.apache.flink.runtime.leaderelection.LeaderElectionDriver;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;
import org.apache.flink.runtime.persistence.filesystem.FileSystemStateStorageHelper;
import org.apache.flink.runtime.state.SharedStateRegistry;

/**
 * The part of the HA services that is the same in all Flink versions; {@code HaServices} adapts it to each.
 *
 * <p>Flink creates its stores again for each leadership. Each store keeps the term under which it was created.
 */
public final class ClusterStore implements AutoCloseable {
    public static final String RESOURCE_MANAGER = "resourcemanager";
    public static final String DISPATCHER = "dispatcher";
    public static final String REST = "rest";
    static final String PLAN = "plan";
    static final String APPLICATION = "application";

    private final Configuration configuration;
    private final Duration lease;
    private final Duration keepFor;
    private final Election cluster;
    private final LeaderWatch watch;
    private final StartGate gate;
    private volatile Leadership newest;

    public ClusterStore(Configuration configuration) {
        this.configuration = configuration;
        lease = Options.lease(configuration, Options.LEADER_LEASE);
        keepFor = Options.keepFor(configuration);
        cluster = new Election(configuration);
        gate = new StartGate(configuration);
        watch = new LeaderWatch(cluster, () -> {
            if (configuration.get(Options.SPARE)) {
                new Inbox(configuration).awaitAdmission();
                Preload.stop();
            }
        });
    }

    static String jobComponent(JobID job) {
        return "job." + job;
    }

    static String checkpointsOf(JobID job) {
        return jobComponent(job) + ".checkpoint";
    }

    /** Flink also stores the savepoint or checkpoint that a job starts from, without a time. */
    private static boolean isRestored(CompletedCheckpoint checkpoint) {
        return checkpoint.getTimestamp() == 0;
    }

    LeaderElectionDriver campaign(LeaderElectionDriver.Listener listener) {
        return Campaign.start(cluster, lease, keepFor, listener, gate, won -> newest = won);
    }

    public Term during(Leadership leadership) {
        return new Term(leadership);
    }

    LeaderRetrievalService retrievalService(String component) {
        return watch.retrievalService(component);
    }

    /** The stores of the term that this process won last. */
    Term current() {
        return during(newest);
    }

    /** Creates the stores of one term. Their calls wait for the servers as long as the leadership lasts. */
    public final class Term {
        final long term;
        final Election election;
        final boolean isApplication = Options.isApplication(configuration);

        private final Leadership leadership;
        private final RestorePoint restorePoint;
        private final Path folder = HighAvailabilityServicesUtils.getClusterHighAvailableStoragePath(configuration);

        private Term(Leadership leadership) {
            this.leadership = leadership;
            term = leadership.term;
            election = cluster.during(leadership);
            restorePoint = new RestorePoint(election, term, configuration.get(HighAvailabilityOptions.HA_CLUSTER_ID));
        }

        /** Returns a store whose record keys and file names start with the name and a dot. */
        <T extends Serializable> HandleStore<T> handles(String name) throws IOException {
            return new HandleStore<>(
                    election, () -> leadership.term, name + ".", new FileSystemStateStorageHelper<>(folder, name + "."));
        }

        /** Flink asks for this store before it recovers any job. */
        <P extends Serializable> HandleStore<P> plans(Function<P, JobID> jobOf, Function<P, Plan> planOf)
                throws Exception {
            if (!leadership.isEarly()) {
                new Repair(this, folder).runIfRestored(jobOf);
                // The records that 0.2.0 has stored have no restore point.
                if (isApplication && !restorePoint.exists()) {
                    pointAtNewestCheckpoint();
                }
            }
            HandleStore<P> plans = handles(PLAN);
            plans.beforeAdd(plan -> {
                gate.admit(planOf.apply(plan), election, leadership);
                protectTransactions(planOf.apply(plan));
            });
            // After a failover, Flink reads the plans and adds none.
            plans.afterGet(handle -> protectTransactions(planOf.apply(handle.retrieveState())));
            return plans;
        }

        private void protectTransactions(Plan plan) throws IOException {
            TransactionTimes.keepForMax(plan, lease).ifPresent(leadership::limitKeepFor);
        }

        /** The jobs that have a plan or a checkpoint counter. */
        Set<JobID> jobs() throws ApiException {
            return election.list("").stream()
                    .map(record -> record.path("key").asText())
                    .filter(key -> key.matches("(plan|job)\\.\\p{XDigit}{32}(\\..*)?"))
                    .map(key -> JobID.fromHexString(key.split("\\.")[1]))
                    .collect(Collectors.toSet());
        }

        /** Flink allows a highly available application only one job with checkpoints. */
        public void pointAtNewestCheckpoint() throws Exception {
            for (JobID job : isApplication ? jobs() : Set.<JobID>of()) {
                HandleStore<CompletedCheckpoint> handles = handles(checkpointsOf(job));
                Optional<String> newest = handles.getAllHandles().stream().max(Comparator.naturalOrder());
                if (newest.isPresent()) {
                    pointAt(handles.getAndLock(newest.get()).retrieveState());
                }
            }
        }

        /** A rollback must not resume the state that a failed version was given. */
        private void pointAt(CompletedCheckpoint checkpoint) throws ApiException {
            if (!configuration.get(Options.MANAGED)
                    || checkpoint.shouldBeDiscardedOnSubsume() && !isRestored(checkpoint)) {
                restorePoint.set(checkpoint);
            }
        }

        CompletedCheckpointStore checkpoints(
                JobID job,
                int retained,
                Executor io,
                Function<Collection<CompletedCheckpoint>, SharedStateRegistry> shared,
                BiConsumer<SharedStateRegistry, CompletedCheckpoint> registerAsRestored)
                throws Exception {
            HandleStore<CompletedCheckpoint> handles = handles(checkpointsOf(job));
            Set<JobStatus> keptAfter = configuration.get(Options.LAUNCHED) ? Set.of(JobStatus.FAILED) : Set.of();
            if (isApplication) {
                // The restore point must move before Flink deletes the previous checkpoint.
                handles.afterAdd(this::pointAt);
                // Flink cancels the job when `main()` throws after submitting it.
                keptAfter = Set.of(JobStatus.FAILED, JobStatus.CANCELED);
            }
            if (configuration.get(Options.MANAGED)) {
                // The restore point stays usable however the job ends. The controller deletes the files.
                keptAfter = Set.of(JobStatus.values());
            }
            Collection<CompletedCheckpoint> recovered =
                    DefaultCompletedCheckpointStoreUtils.retrieveCompletedCheckpoints(handles, CheckpointStore.NAMES);
            SharedStateRegistry registry = configuration.get(Options.MANAGED)
                    ? protectingRegistry(handles, recovered, io, registerAsRestored)
                    : shared.apply(recovered);
            return new CheckpointStore(retained, handles, recovered, registry, io, () -> beforeRestore(job), keptAfter);
        }

        private void beforeRestore(JobID job) {
            // A restored sink would abort a newer leader's transactions.
            if (!leadership.mayAct()) {
                throw new IllegalStateException("The lease of term " + term + " has run out.");
            }
            if (configuration.get(Options.LAUNCHED) && !gate.holdsCheckpoints()) {
                LeaderSession.newest().ifPresent(session -> session.noteRestore(job));
            }
        }

        /** Keeps the state that the job has started from usable, for its own checkpoints and for a rollback. */
        private SharedStateRegistry protectingRegistry(
                HandleStore<CompletedCheckpoint> handles,
                Collection<CompletedCheckpoint> recovered,
                Executor io,
                BiConsumer<SharedStateRegistry, CompletedCheckpoint> registerAsRestored) {
            RelativeFiles registry = new RelativeFiles(io, gate.earlierPoints());
            recovered.stream().filter(checkpoint -> !checkpoint.getProperties().isUnclaimed())
                    .forEach(checkpoint -> registerAsRestored.accept(registry, checkpoint));

            AtomicBoolean isFirst = new AtomicBoolean(true);
            handles.beforeAdd(checkpoint -> {
                if (isRestored(checkpoint)) {
                    if (checkpoint.getProperties().isUnclaimed()) {
                        registry.correctUnclaimed(checkpoint);
                    } else {
                        BorrowedState.protectSavepoint(checkpoint);
                    }
                } else if (isFirst.getAndSet(false)
                        && new Snapshot(checkpoint.getOperatorStates().values()).hasChangelog()) {
                    registerAsRestored.accept(registry, BorrowedState.markOf(checkpoint));
                }
            });
            return registry;
        }

        CheckpointCounter checkpointCounter(JobID job) {
            return new CheckpointCounter(election, term, jobComponent(job) + ".counter", gate);
        }

        void deleteJob(JobID job) throws ApiException {
            election.deleteAll(term, jobComponent(job) + ".");
            election.delete(term, LeaderWatch.PREFIX + jobComponent(job), Api.TIME_LIMIT);
        }
    }

    /** Called when the cluster ends for good. A launched cluster keeps its result until {@code slotkeeper flink down}. */
    void deleteCluster() throws ApiException {
        if (!configuration.get(Options.LAUNCHED)) {
            cluster.destroy();
        }
    }

    @Override
    public void close() {
        watch.close();
    }
}
