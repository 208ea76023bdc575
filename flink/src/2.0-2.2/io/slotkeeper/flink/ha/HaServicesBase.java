package io.slotkeeper.flink.ha;

import java.io.IOException;
import java.util.concurrent.Executor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.blob.BlobUtils;
import org.apache.flink.runtime.highavailability.AbstractHaServices;
import org.apache.flink.runtime.highavailability.FileSystemJobResultStore;

/** The part of the HA services that is particular to Flink 2.0 to 2.2. */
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
                FileSystemJobResultStore.fromConfiguration(configuration, executor));
        this.store = store;
    }
}
