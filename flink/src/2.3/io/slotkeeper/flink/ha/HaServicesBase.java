package io.slotkeeper.flink.ha;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.api.common.ApplicationID;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.highavailability.FileSystemApplicationResultStore;
import org.apache.flink.runtime.highavailability.FileSystemJobResultStore;
import org.apache.flink.runtime.jobmanager.ApplicationStore;
import org.apache.flink.runtime.jobmanager.ApplicationStoreUtil;
import org.apache.flink.runtime.jobmanager.DefaultApplicationStore;

/** The part of the HA services that is particular to Flink 2.3 and later. */
// The `try` warning is about `close`, which Flink's base class declares with `throws Exception`.
@SuppressWarnings("try")
abstract class HaServicesBase extends AbstractHaServices {
    final ClusterStore store;

    HaServicesBase(Configuration configuration, Executor executor, ClusterStore store) throws IOException {
        super(
                configuration,
                store::campaign,
                executor,
                BlobUtils.createBlobStoreFromConfig(configuration),
                FileSystemJobResultStore.fromConfiguration(configuration, executor),
                FileSystemApplicationResultStore.fromConfiguration(configuration, executor));
        this.store = store;
    }

    @Override
    protected ApplicationStore createApplicationStore() throws IOException {
        ApplicationStoreUtil names = new ApplicationStoreUtil() {
            @Override
            public String applicationIdToName(ApplicationID application) {
                return application.toString();
            }

            @Override
            public ApplicationID nameToApplicationId(String name) {
                return ApplicationID.fromHexString(name);
            }
        };
        return new DefaultApplicationStore<>(store.current().handles(ClusterStore.APPLICATION), names);
    }
}
