import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** A batch job of two tasks. The first attempt of the second is slow, so Flink blocks its machine. */
public final class Straggler extends RichMapFunction<Long, Long> {
    private static final long serialVersionUID = 1;

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSequence(0, 1).setParallelism(1).broadcast().map(new Straggler()).setParallelism(2);
        env.execute();
    }

    @Override
    public Long map(Long number) throws InterruptedException {
        var task = getRuntimeContext().getTaskInfo();
        if (task.getIndexOfThisSubtask() == 1 && task.getAttemptNumber() == 0) {
            Thread.sleep(600_000);
        }
        return number;
    }
}
