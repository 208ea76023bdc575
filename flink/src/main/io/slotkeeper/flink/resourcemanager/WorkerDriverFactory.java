package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.controller.Preparation;
import io.slotkeeper.flink.ha.LeaderSession;
import io.slotkeeper.flink.ha.Leadership;
import io.slotkeeper.flink.launch.Launch;
import java.util.Collection;
import java.util.UUID;
import java.util.concurrent.Executor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.ResourceManagerOptions;
import org.apache.flink.runtime.blocklist.BlocklistUtils;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.entrypoint.ClusterInformation;
import org.apache.flink.runtime.heartbeat.HeartbeatServices;
import org.apache.flink.runtime.io.network.partition.ResourceManagerPartitionTrackerImpl;
import org.apache.flink.runtime.metrics.groups.ResourceManagerMetricGroup;
import org.apache.flink.runtime.resourcemanager.ResourceManager;
import org.apache.flink.runtime.resourcemanager.ResourceManagerProcessContext;
import org.apache.flink.runtime.resourcemanager.ResourceManagerRuntimeServices;
import org.apache.flink.runtime.resourcemanager.ResourceManagerRuntimeServicesConfiguration;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpec;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpecFactory;
import org.apache.flink.runtime.resourcemanager.active.ActiveResourceManager;
import org.apache.flink.runtime.resourcemanager.active.ActiveResourceManagerFactory;
import org.apache.flink.runtime.resourcemanager.active.ResourceManagerDriver;
import org.apache.flink.runtime.resourcemanager.slotmanager.ResourceDeclaration;
import org.apache.flink.runtime.rpc.FatalErrorHandler;
import org.apache.flink.runtime.rpc.RpcService;
import org.apache.flink.runtime.security.token.DelegationTokenManager;
import org.apache.flink.util.ConfigurationException;
import org.apache.flink.util.ExceptionUtils;

/** Creates Flink's active ResourceManager with a {@link WorkerDriver}, once for each leadership. */
public final class WorkerDriverFactory extends ActiveResourceManagerFactory<ResourceID> {
    private final Launch launch;
    /** The session of the ResourceManager that is being created. Flink creates them one at a time. */
    private LeaderSession session;
    private volatile StatusReporter status;

    public WorkerDriverFactory(Launch launch) {
        this.launch = launch;
    }

    /** Records why this process exits, if it leads. */
    public void reportFatal(Throwable error) {
        if (LeaderSession.newest().filter(newest -> newest.leadership.isEarly()).isPresent()) {
            Preparation.fail(launch.configuration, JobReport.rootCause(ExceptionUtils.stringifyException(error)));
        } else if (status != null) {
            status.reportFatal(error);
        }
    }

    @Override
    public ResourceManager<ResourceID> createResourceManager(ResourceManagerProcessContext context, UUID sessionId)
            throws Exception {
        session = LeaderSession.of(sessionId);
        status = new StatusReporter(launch.configuration, context.getRpcService(), session);
        return super.createResourceManager(context, sessionId);
    }

    // The `try` warning is about `close`, which Flink's base class declares with `throws Exception`.
    @SuppressWarnings("try")
    @Override
    public ResourceManager<ResourceID> createResourceManager(
            Configuration options, ResourceID id, RpcService rpc, UUID sessionId, HeartbeatServices heartbeats,
            DelegationTokenManager tokens, FatalErrorHandler errors, ClusterInformation cluster, String webUrl,
            ResourceManagerMetricGroup metrics, ResourceManagerRuntimeServices services, Executor io) {
        DemandFloor floor = new DemandFloor();
        return new ActiveResourceManager<>(
                createResourceManagerDriver(options, webUrl, rpc.getAddress()), options, rpc, sessionId, id, heartbeats,
                tokens, services.getSlotManager(), ResourceManagerPartitionTrackerImpl::new,
                BlocklistUtils.loadBlocklistHandlerFactory(options), services.getJobLeaderIdService(), cluster, errors,
                metrics, createStartWorkerFailureRater(options),
                options.get(ResourceManagerOptions.START_WORKER_RETRY_INTERVAL),
                options.get(ResourceManagerOptions.TASK_MANAGER_REGISTRATION_TIMEOUT),
                options.get(ResourceManagerOptions.RESOURCE_MANAGER_PREVIOUS_WORKER_RECOVERY_TIMEOUT), io) {
            /** Null after a registration, which Flink's numbers do not include yet. */
            private Collection<ResourceDeclaration> current;

            @Override
            public void declareResourceNeeded(Collection<ResourceDeclaration> declarations) {
                current = declarations;
                super.declareResourceNeeded(floor.raise(declarations));
                scheduleRunAsync(() -> {
                    if (current == declarations) {
                        super.declareResourceNeeded(floor.raise(declarations));
                    }
                }, DemandFloor.DELAY.plusSeconds(1));
            }

            @Override
            protected void onWorkerRegistered(ResourceID worker, WorkerResourceSpec spec) {
                current = null;
                super.onWorkerRegistered(worker, spec);
            }
        };
    }

    @Override
    protected ResourceManagerDriver<ResourceID> createResourceManagerDriver(
            Configuration configuration, String webInterfaceUrl, String rpcAddress) {
        Leadership leadership = session.leadership;
        WorkerJob job = new WorkerJob(launch, () -> leadership.term);
        return new WorkerDriver(configuration, session, job, status, webInterfaceUrl);
    }

    @Override
    protected ResourceManagerRuntimeServicesConfiguration createResourceManagerRuntimeServicesConfiguration(
            Configuration configuration) throws ConfigurationException {
        return ResourceManagerRuntimeServicesConfiguration.fromConfiguration(configuration, new WorkerResourceSpecFactory() {
            @Override
            public WorkerResourceSpec createDefaultWorkerResourceSpec(Configuration options) {
                // Without a fallback, a TaskManager gets one core for each of its slots.
                return workerResourceSpecFromConfigAndCpu(
                        options, TaskExecutorProcessUtils.getCpuCoresWithFallback(options, -1));
            }
        });
    }
}
