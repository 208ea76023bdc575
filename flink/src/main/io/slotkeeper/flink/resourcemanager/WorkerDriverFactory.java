package io.slotkeeper.flink.resourcemanager;

import io.slotkeeper.flink.ha.Campaign;
import io.slotkeeper.flink.launch.Launch;
import java.util.UUID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.clusterframework.TaskExecutorProcessUtils;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.resourcemanager.ResourceManager;
import org.apache.flink.runtime.resourcemanager.ResourceManagerProcessContext;
import org.apache.flink.runtime.resourcemanager.ResourceManagerRuntimeServicesConfiguration;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpec;
import org.apache.flink.runtime.resourcemanager.WorkerResourceSpecFactory;
import org.apache.flink.runtime.resourcemanager.active.ActiveResourceManagerFactory;
import org.apache.flink.runtime.resourcemanager.active.ResourceManagerDriver;
import org.apache.flink.util.ConfigurationException;

/** Creates Flink's active ResourceManager with a {@link WorkerDriver}, once for each leadership. */
public final class WorkerDriverFactory extends ActiveResourceManagerFactory<ResourceID> {
    private final Launch launch;
    /** The term of the ResourceManager that is being created. Flink creates them one at a time. */
    private long term;
    private volatile StatusReporter status;

    public WorkerDriverFactory(Launch launch) {
        this.launch = launch;
    }

    /** Records why this process exits, if it leads. */
    public void reportFatal(Throwable error) {
        if (status != null) {
            status.reportFatal(error);
        }
    }

    @Override
    public ResourceManager<ResourceID> createResourceManager(ResourceManagerProcessContext context, UUID sessionId)
            throws Exception {
        term = Campaign.termOf(sessionId);
        status = new StatusReporter(launch.configuration, context.getRpcService(), sessionId);
        return super.createResourceManager(context, sessionId);
    }

    @Override
    protected ResourceManagerDriver<ResourceID> createResourceManagerDriver(
            Configuration configuration, String webInterfaceUrl, String rpcAddress) {
        return new WorkerDriver(configuration, new WorkerJob(launch, term), status, webInterfaceUrl);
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
