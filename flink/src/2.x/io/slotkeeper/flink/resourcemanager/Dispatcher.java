package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.Collection;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.core.execution.CheckpointType;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.messages.webmonitor.JobDetails;
import org.apache.flink.runtime.metrics.dump.MetricDumpSerialization;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;
import org.apache.flink.runtime.webmonitor.retriever.MetricQueryServiceGateway;

/** Blocking calls to the dispatcher of Flink 2. */
final class Dispatcher {
    private final DispatcherGateway gateway;
    private final Duration timeout;

    Dispatcher(DispatcherGateway gateway, Duration timeout) {
        this.gateway = gateway;
        this.timeout = timeout;
    }

    Collection<JobDetails> jobs() throws Exception {
        return gateway.requestMultipleJobDetails(timeout).get().getJobs();
    }

    ExecutionGraphInfo job(JobID id) throws Exception {
        return gateway.requestExecutionGraphInfo(id, timeout).get();
    }

    /** The stack trace of the exception that ended the application. */
    Optional<String> applicationFailure() throws Exception {
        return ApplicationFailure.of(gateway, timeout);
    }

    void checkpoint(JobID id) throws Exception {
        gateway.triggerCheckpointAndGetCheckpointID(id, CheckpointType.CONFIGURED, timeout).get();
    }

    Collection<Tuple2<ResourceID, String>> metricServices() throws Exception {
        return gateway.requestTaskManagerMetricQueryServiceAddresses(timeout).get();
    }

    CompletableFuture<MetricDumpSerialization.MetricSerializationResult> metricsOf(MetricQueryServiceGateway service) {
        return service.queryMetrics(timeout);
    }
}
