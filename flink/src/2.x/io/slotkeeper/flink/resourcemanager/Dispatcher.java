package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.Collection;
import java.util.Optional;
import org.apache.flink.api.common.JobID;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.messages.webmonitor.JobDetails;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;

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
}
