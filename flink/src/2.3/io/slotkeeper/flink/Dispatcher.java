package io.slotkeeper.flink;

import java.time.Duration;
import java.util.Collection;
import java.util.Optional;
import org.apache.flink.api.common.JobID;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.executiongraph.ErrorInfo;
import org.apache.flink.runtime.messages.webmonitor.ApplicationDetails;
import org.apache.flink.runtime.messages.webmonitor.JobDetails;
import org.apache.flink.runtime.scheduler.ExecutionGraphInfo;

/** Blocking calls to the dispatcher of Flink 2.3. */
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
        for (ApplicationDetails listed : gateway.requestMultipleApplicationDetails(timeout).get().getApplications()) {
            Collection<? extends ErrorInfo> history =
                    gateway.requestApplication(listed.getApplicationId(), timeout).get().getExceptionHistory();
            if (!history.isEmpty()) {
                return Optional.of(history.iterator().next().getExceptionAsString());
            }
        }
        return Optional.empty();
    }
}
