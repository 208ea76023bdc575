package io.slotkeeper.flink.launch;

import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.JobManagerOptions;
import org.apache.flink.runtime.jobmanager.JobManagerProcessSpec;
import org.apache.flink.runtime.jobmanager.JobManagerProcessUtils;

/** How Flink 1.20 divides a JobManager's memory. */
public final class JobManagerMemory {
    private JobManagerMemory() {}

    public static JobManagerProcessSpec of(Configuration configuration) {
        return JobManagerProcessUtils.processSpecFromConfigWithNewOptionToInterpretLegacyHeap(
                configuration, JobManagerOptions.TOTAL_PROCESS_MEMORY);
    }
}
