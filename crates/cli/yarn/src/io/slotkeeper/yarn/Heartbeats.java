package io.slotkeeper.yarn;

import java.io.IOException;
import java.security.PrivilegedExceptionAction;
import java.util.Collections;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.yarn.api.ApplicationClientProtocol;
import org.apache.hadoop.yarn.api.ApplicationMasterProtocol;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateRequest;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateResponse;
import org.apache.hadoop.yarn.api.protocolrecords.FinishApplicationMasterRequest;
import org.apache.hadoop.yarn.api.protocolrecords.GetClusterNodesRequest;
import org.apache.hadoop.yarn.api.protocolrecords.RegisterApplicationMasterRequest;
import org.apache.hadoop.yarn.api.protocolrecords.RegisterApplicationMasterResponse;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.FinalApplicationStatus;
import org.apache.hadoop.yarn.api.records.NMToken;
import org.apache.hadoop.yarn.api.records.NodeId;
import org.apache.hadoop.yarn.api.records.NodeReport;
import org.apache.hadoop.yarn.api.records.NodeState;
import org.apache.hadoop.yarn.api.records.PreemptionMessage;
import org.apache.hadoop.yarn.client.ClientRMProxy;
import org.apache.hadoop.yarn.client.api.NMTokenCache;
import org.apache.hadoop.yarn.exceptions.ApplicationMasterNotRegisteredException;
import org.apache.hadoop.yarn.exceptions.InvalidResourceRequestException;
import org.apache.hadoop.yarn.exceptions.YarnException;
import org.apache.hadoop.yarn.util.ConverterUtils;
import org.apache.hadoop.yarn.webapp.util.WebAppUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The calls of the ResourceManager. Hadoop's proxy repeats them and finds the active one.
 *
 * <p>{@code AMRMClient} is not used, because it sends a refused request again in every later call.
 */
final class Heartbeats {
    private static final Logger LOG = LoggerFactory.getLogger(Heartbeats.class);
    private static final String PREEMPTION_WAIT = "yarn.resourcemanager.monitor.capacity.preemption.max_wait_before_kill";

    private final Configuration configuration;
    private final Workers workers;
    private final ApplicationMasterProtocol manager;
    /** Null until this attempt has registered. */
    private String queue;
    private boolean countsOnlyMemory;
    private int responseId;
    private org.apache.hadoop.yarn.api.records.Token lastToken;

    Heartbeats(Configuration configuration, Workers workers) throws IOException {
        this.configuration = configuration;
        this.workers = workers;
        manager = ClientRMProxy.createRMProxy(configuration, ApplicationMasterProtocol.class);
    }

    void register() throws IOException, YarnException {
        RegisterApplicationMasterResponse response = manager.registerApplicationMaster(
                RegisterApplicationMasterRequest.newInstance(System.getenv("NM_HOST"), -1, ""));
        queue = response.getQueue();
        countsOnlyMemory = response.getSchedulerResourceTypes().size() == 1;
        responseId = 0;
        LOG.info("registered in the queue {}", queue);

        keep(response.getNMTokensFromPreviousAttempts());
        workers.repeatRequests();
        response.getContainersFromPreviousAttempts().forEach(workers::adopt);
    }

    void failApplication(String cause) throws IOException, YarnException {
        if (queue == null) {
            register();
        }
        manager.finishApplicationMaster(
                FinishApplicationMasterRequest.newInstance(FinalApplicationStatus.FAILED, cause, ""));
    }

    /** Ends only with an error. */
    void run(Launcher launcher) throws IOException, YarnException, InterruptedException {
        while (true) {
            // YARN refuses a whole call for one bad request, so each new request has a call of its own.
            Worker asking = workers.awaitRequest();
            AllocateRequest request = asking == null
                    ? AllocateRequest.newInstance(responseId, 0, workers.takeCancellations(), workers.takeReleases(), null)
                    : AllocateRequest.newInstance(responseId, 0, Collections.singletonList(asking.request()), null, null);
            try {
                handle(manager.allocate(request), launcher);
            } catch (ApplicationMasterNotRegisteredException failover) {
                register();
            } catch (InvalidResourceRequestException refusal) {
                if (asking == null) {
                    throw refusal;
                }
                workers.fail(asking, "YARN refused the container: " + Refusal.describe(refusal));
            }
        }
    }

    private void handle(AllocateResponse response, Launcher launcher) throws IOException {
        responseId = response.getResponseId();
        keep(response.getNMTokens());
        if (response.getAMRMToken() != null && !response.getAMRMToken().equals(lastToken)) {
            lastToken = response.getAMRMToken();
            // The new token replaces the old one only under the service that the ResourceManager gave both.
            Token<?> token = ConverterUtils.convertFromYarn(lastToken, (Text) null);
            UserGroupInformation.getCurrentUser().addToken(token);
            token.setService(ClientRMProxy.getAMRMTokenService(configuration));
            LOG.info("YARN has replaced this attempt's token");
        }

        response.getContainersFromPreviousAttempts().forEach(workers::adopt);
        for (Container container : response.getAllocatedContainers()) {
            workers.assign(container, logAddress(container)).ifPresent(worker -> launcher.launch(worker, container));
        }
        response.getCompletedContainersStatuses().forEach(workers::complete);
        workers.setHeadroom(response.getAvailableResources(), countsOnlyMemory);
        workers.explainWaits("the headroom in the queue " + queue + " is " + response.getAvailableResources());

        PreemptionMessage preemption = response.getPreemptionMessage();
        long waitMillis = configuration.getLong(PREEMPTION_WAIT, 15_000);
        if (preemption != null && preemption.getContract() != null) {
            preemption.getContract().getContainers().forEach(wanted -> workers.preempt(wanted.getId(), waitMillis));
        }
        if (preemption != null && preemption.getStrictContract() != null) {
            preemption.getStrictContract().getContainers().forEach(wanted -> workers.preempt(wanted.getId(), waitMillis));
        }
    }

    /** The node's page of the container's stderr. {@code yarn logs} finds no ended container of a running application. */
    private String logAddress(Container container) throws IOException {
        String node = WebAppUtils.getHttpSchemePrefix(configuration) + container.getNodeHttpAddress();
        String user = UserGroupInformation.getCurrentUser().getShortUserName();
        return node + "/node/containerlogs/" + container.getId() + "/" + user + "/stderr";
    }

    private static void keep(List<NMToken> tokens) {
        tokens.forEach(token -> NMTokenCache.setNMToken(token.getNodeId().toString(), token.getToken()));
    }

    /**
     * Asks the ResourceManager which nodes are decommissioning. A heartbeat names such a node only once, and so perhaps
     * only to an attempt that has failed since.
     *
     * <p>YARN tells a decommission's timeout but not its start, so the timeout counts from the last call without the node.
     */
    static final class Decommissions {
        private static final long CALL_MILLIS = 2_000;
        private static final long RECORD_MILLIS = 10_000;
        /** A notice needs a deadline, also if YARN waits for ever. */
        private static final long UNLIMITED_MILLIS = 24 * 3_600_000;

        private final UserGroupInformation user;
        private final Folder folder;
        private final Workers workers;
        private final ApplicationClientProtocol manager;
        /** All dates are those of the wall clock, because the next attempt may run on another node. */
        private Map<NodeId, Long> startMillis = Collections.emptyMap();
        private long calledAtMillis;
        private volatile long earliestStartMillis;

        Decommissions(Configuration configuration, UserGroupInformation user, Folder folder, Workers workers)
                throws IOException, InterruptedException {
            this.user = user;
            this.folder = folder;
            this.workers = workers;
            manager = user.doAs((PrivilegedExceptionAction<ApplicationClientProtocol>)
                    () -> ClientRMProxy.createRMProxy(configuration, ApplicationClientProtocol.class));
            calledAtMillis = folder.recordedEarliestDecommission();
            earliestStartMillis = calledAtMillis;
        }

        /** The record has its own thread, so that an outage of HDFS delays no notice. */
        void watch() {
            repeat("asking for decommissioning nodes", CALL_MILLIS, this::ask);
            repeat("recording the start of decommissions", RECORD_MILLIS,
                    () -> folder.recordEarliestDecommission(earliestStartMillis));
        }

        private void ask() throws IOException, YarnException {
            long now = System.currentTimeMillis();
            user.checkTGTAndReloginFromKeytab();
            GetClusterNodesRequest request = GetClusterNodesRequest.newInstance(EnumSet.of(NodeState.DECOMMISSIONING));

            Map<NodeId, Long> starts = new HashMap<>();
            Map<NodeId, Long> millisLeft = new HashMap<>();
            for (NodeReport node : manager.getClusterNodes(request).getNodeReports()) {
                long start = startMillis.getOrDefault(node.getNodeId(), calledAtMillis);
                Integer seconds = node.getDecommissioningTimeout();
                long timeout = seconds == null || seconds < 0 ? UNLIMITED_MILLIS : seconds * 1000L;
                starts.put(node.getNodeId(), start);
                millisLeft.put(node.getNodeId(), start + timeout - System.currentTimeMillis());
            }
            workers.decommission(millisLeft);

            startMillis = starts;
            calledAtMillis = now;
            earliestStartMillis = starts.values().stream().reduce(now, Math::min);
        }

        /** A call of another system. */
        private interface Call {
            void run() throws IOException, YarnException, InterruptedException;
        }

        private static void repeat(String name, long pauseMillis, Call call) {
            new Thread(() -> {
                try {
                    while (true) {
                        try {
                            call.run();
                        } catch (IOException | YarnException error) {
                            LOG.warn("{} has failed: {}", name, Refusal.describe(error));
                        }
                        Thread.sleep(pauseMillis);
                    }
                } catch (InterruptedException error) {
                    throw new IllegalStateException(error);
                }
            }, name).start();
        }
    }
}
