package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobID;
import org.apache.flink.runtime.metrics.dump.MetricDump;
import org.apache.flink.runtime.metrics.dump.MetricDumpSerialization.MetricDumpDeserializer;
import org.apache.flink.runtime.metrics.dump.QueryScopeInfo.OperatorQueryScopeInfo;
import org.apache.flink.runtime.rpc.RpcService;
import org.apache.flink.runtime.webmonitor.retriever.MetricQueryServiceGateway;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** How far the sources of a job have read. It asks the TaskManagers, because Flink's REST API answers from a cache. */
final class SourceProgress {
    private static final Logger LOG = LoggerFactory.getLogger(SourceProgress.class);
    private static final Duration ANSWER_WAIT = Duration.ofSeconds(1);

    private final Dispatcher dispatcher;
    private final String jobId;
    private final List<CompletableFuture<MetricQueryServiceGateway>> services = new ArrayList<>();
    private long recordsBefore;
    private long records;
    private long pendingRecords;
    private int silentSubtasks;

    SourceProgress(Dispatcher dispatcher, RpcService rpc, JobID job) throws Exception {
        this.dispatcher = dispatcher;
        jobId = job.toString();
        dispatcher.metricServices().forEach(found -> services.add(rpc.connect(found.f1, MetricQueryServiceGateway.class)));
    }

    SourceProgress measure() {
        recordsBefore = records;
        records = 0;
        pendingRecords = 0;
        silentSubtasks = 0;

        List<CompletableFuture<List<MetricDump>>> answers = services.stream().map(this::ask).collect(Collectors.toList());
        answers.forEach(answer -> answer.join().forEach(this::count));
        return this;
    }

    /** A TaskManager that does not answer is left out. */
    private CompletableFuture<List<MetricDump>> ask(CompletableFuture<MetricQueryServiceGateway> service) {
        return service.thenCompose(dispatcher::metricsOf)
                .thenApply(new MetricDumpDeserializer()::deserialize)
                .orTimeout(ANSWER_WAIT.toMillis(), TimeUnit.MILLISECONDS)
                .exceptionally(error -> {
                    LOG.debug("Could not read a TaskManager's metrics.", error);
                    return List.of();
                });
    }

    private void count(MetricDump metric) {
        if (!(metric.scopeInfo instanceof OperatorQueryScopeInfo)) {
            return;
        }
        OperatorQueryScopeInfo scope = (OperatorQueryScopeInfo) metric.scopeInfo;
        if (!scope.jobID.equals(jobId) || !scope.operatorName.startsWith("Source_") || !scope.scope.isEmpty()) {
            return;
        }

        if (metric instanceof MetricDump.CounterDump && metric.name.equals("numRecordsOut")) {
            long count = ((MetricDump.CounterDump) metric).count;
            records += count;
            silentSubtasks += count == 0 ? 1 : 0;
        } else if (metric instanceof MetricDump.GaugeDump && metric.name.equals("pendingRecords")) {
            String value = ((MetricDump.GaugeDump) metric).value;
            pendingRecords += value.matches("\\d{1,15}") ? Long.parseLong(value) : 0;
        }
    }

    boolean hasRead() {
        return records > 0;
    }

    boolean haveAllRead() {
        return silentSubtasks == 0;
    }

    /** Under load a backlog is never empty. A source without the metric has none. */
    boolean hasCaughtUp() {
        return hasRead() && pendingRecords <= (records - recordsBefore) / 4;
    }
}
