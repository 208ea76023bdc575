package io.slotkeeper.yarn;

import java.io.IOException;
import java.util.Collections;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.yarn.api.ApplicationMasterProtocol;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateRequest;
import org.apache.hadoop.yarn.api.protocolrecords.AllocateResponse;
import org.apache.hadoop.yarn.api.protocolrecords.FinishApplicationMasterRequest;
import org.apache.hadoop.yarn.api.protocolrecords.RegisterApplicationMasterRequest;
import org.apache.hadoop.yarn.api.protocolrecords.RegisterApplicationMasterResponse;
import org.apache.hadoop.yarn.api.records.Container;
import org.apache.hadoop.yarn.api.records.FinalApplicationStatus;
import org.apache.hadoop.yarn.api.records.NMToken;
import org.apache.hadoop.yarn.api.records.PreemptionMessage;
import org.apache.hadoop.yarn.client.ClientRMProxy;
import org.apache.hadoop.yarn.client.api.NMTokenCache;
import org.apache.hadoop.yarn.exceptions.ApplicationMasterNotRegisteredException;
import org.apache.hadoop.yarn.exceptions.InvalidResourceRequestException;
import org.apache.hadoop.yarn.exceptions.YarnException;
import org.apache.hadoop.yarn.util.ConverterUtils;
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
            workers.assign(container).ifPresent(worker -> launcher.launch(worker, container));
        }
        response.getCompletedContainersStatuses().forEach(workers::complete);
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

    private static void keep(List<NMToken> tokens) {
        tokens.forEach(token -> NMTokenCache.setNMToken(token.getNodeId().toString(), token.getToken()));
    }
}
