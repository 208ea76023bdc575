package io.slotkeeper.flink;

import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.jobmanager.JobManagerProcessSpec;
import org.apache.flink.runtime.jobmanager.JobManagerProcessUtils;

/** How Flink 2 divides a JobManager's memory. */
final class JobManagerMemory {
    private JobManagerMemory() {}

    static JobManagerProcessSpec of(Configuration configuration) {
        return JobManagerProcessUtils.processSpecFromConfig(configuration);
    }
}
