package io.slotkeeper.flink;

import io.slotkeeper.flink.client.Election;
import io.slotkeeper.flink.ha.ClusterStore;
import io.slotkeeper.flink.ha.HaServices;
import io.slotkeeper.flink.ha.LeaderWatch;
import java.util.concurrent.Executor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.highavailability.ClientHighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServices;
import org.apache.flink.runtime.highavailability.HighAvailabilityServicesFactory;
import org.apache.flink.runtime.leaderretrieval.LeaderRetrievalService;

/** The value of {@code high-availability.type} that keeps Flink's leadership and recovery data in Slotkeeper. */
public final class SlotkeeperHaServicesFactory implements HighAvailabilityServicesFactory {
    @Override
    public HighAvailabilityServices createHAServices(Configuration configuration, Executor executor) throws Exception {
        return new HaServices(configuration, executor, new ClusterStore(configuration));
    }

    /** A client only looks up the leader, so it needs no access to the shared file system. */
    @Override
    public ClientHighAvailabilityServices createClientHAServices(Configuration configuration) {
        LeaderWatch watch = new LeaderWatch(new Election(configuration), () -> {});
        return new ClientHighAvailabilityServices() {
            @Override
            public LeaderRetrievalService getClusterRestEndpointLeaderRetriever() {
                return watch.retrievalService(ClusterStore.REST);
            }

            @Override
            public void close() {
                watch.close();
            }
        };
    }
}
