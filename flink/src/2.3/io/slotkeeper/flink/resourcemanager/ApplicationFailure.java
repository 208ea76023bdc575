package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.Collection;
import java.util.Optional;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;
import org.apache.flink.runtime.executiongraph.ErrorInfo;
import org.apache.flink.runtime.messages.webmonitor.ApplicationDetails;

/** Flink 2.3 and later keep an exception of {@code main()} in the history of the application. */
final class ApplicationFailure {
    private ApplicationFailure() {}

    static Optional<String> of(DispatcherGateway gateway, Duration timeout) throws Exception {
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
