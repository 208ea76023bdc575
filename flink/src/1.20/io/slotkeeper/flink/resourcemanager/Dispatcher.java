package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.Collection;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.apache.flink.api.common.JobID;
import org.apache.flink.api.common.time.Time;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.core.execution.CheckpointType;
import org.apache.flink.runtime.clusterframework.types.ResourceID;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.messages.webmonitor.JobDetails;
import org.apache.flink.runtime.metrics.dump.MetricDumpSerialization;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;
import org.apache.flink.runtime.webmonitor.retriever.MetricQueryServiceGateway;

/** Blocking calls to the dispatcher of Flink 1.20. */
// The gateway takes the deprecated class `Time`.
@SuppressWarnings("deprecation")
final class Dispatcher {
    private final DispatcherGateway gateway;
    private final Time timeout;

    Dispatcher(DispatcherGateway gateway, Duration timeout) {
        this.gateway = gateway;
        this.timeout = Time.fromDuration(timeout);
    }

    Collection<JobDetails> jobs() throws Exception {
        return gateway.requestMultipleJobDetails(timeout).get().getJobs();
    }

    ExecutionGraphInfo job(JobID id) throws Exception {
        return gateway.requestExecutionGraphInfo(id, timeout).get();
    }

    /** This version treats an exception in {@code main()} as a fatal error of the JobManager. */
    Optional<String> applicationFailure() {
        return Optional.empty();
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
