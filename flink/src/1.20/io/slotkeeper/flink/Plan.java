package io.slotkeeper.flink;

import java.io.IOException;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.jobgraph.JobGraph;
import org.apache.flink.runtime.jobgraph.JobResourceRequirements;
import org.apache.flink.runtime.jobgraph.JobType;
import org.apache.flink.runtime.jobgraph.SavepointRestoreSettings;

/** A job as a program submits it to Flink 1.20. */
final class Plan {
    private final JobGraph plan;

    Plan(JobGraph plan) {
        this.plan = plan;
    }

    Configuration configuration() {
        return plan.getJobConfiguration();
    }

    boolean isBatch() {
        return plan.getJobType() == JobType.BATCH;
    }

    SavepointRestoreSettings restore() {
        return plan.getSavepointRestoreSettings();
    }

    void restore(SavepointRestoreSettings settings) {
        plan.setSavepointRestoreSettings(settings);
    }

    JobGraph graph(ClassLoader userCode) {
        return plan;
    }

    void require(JobResourceRequirements requirements) throws IOException {
        JobResourceRequirements.writeToJobGraph(plan, requirements);
    }
}
