package io.slotkeeper.flink.resourcemanager;

import java.time.Duration;
import java.util.Optional;
import org.apache.flink.runtime.dispatcher.DispatcherGateway;

/** Flink 2.0 to 2.2 keep no exception of {@code main()}: it is a fatal error of the JobManager. */
final class ApplicationFailure {
    private ApplicationFailure() {}

    static Optional<String> of(DispatcherGateway gateway, Duration timeout) {
        return Optional.empty();
    }
}
