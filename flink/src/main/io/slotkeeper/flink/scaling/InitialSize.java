package io.slotkeeper.flink.scaling;

import io.slotkeeper.flink.ha.Plan;
import io.slotkeeper.flink.launch.Program;
import java.util.Map;
import org.apache.flink.runtime.jobgraph.JobResourceRequirements;
import org.apache.flink.runtime.jobgraph.JobVertex;
import org.apache.flink.runtime.state.KeyGroupRangeAssignment;

/**
 * Starts a job with the parallelism that the autoscaler has chosen, because its state may not fit fewer
 * subtasks.
 *
 * <p>Flink 2 ignores its own option for that in an application cluster.
 */
public final class InitialSize {
    private InitialSize() {}

    public static void apply(Plan plan, Map<String, Integer> chosen, Sizing.Settings settings) throws Exception {
        JobResourceRequirements.Builder requirements = JobResourceRequirements.newBuilder();
        for (JobVertex vertex : plan.graph(Program.userCode()).getVertices()) {
            String id = vertex.getID().toString();
            int own = vertex.getParallelism();
            int most = vertex.getMaxParallelism() > 0
                    ? vertex.getMaxParallelism()
                    : KeyGroupRangeAssignment.computeDefaultMaxParallelism(own);
            // A new version may have a source that must stay single under the id of one that could grow.
            boolean isLegacySource = vertex.getInvokableClassName().endsWith(".SourceStreamTask");
            boolean keepsOwn =
                    isLegacySource || !chosen.containsKey(id) || settings.excludes(id, vertex.getName());
            int size = keepsOwn ? own : Math.min(chosen.get(id), Math.min(most, settings.max));
            requirements.setParallelismForJobVertex(vertex.getID(), 1, size);
        }
        plan.require(requirements.build());
    }
}
