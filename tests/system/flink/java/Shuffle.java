import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import org.apache.flink.api.common.functions.FilterFunction;
import org.apache.flink.api.common.typeinfo.PrimitiveArrayTypeInfo;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;

/**
 * Sends records from one slot to another as fast as it can, and does nothing else with them.
 *
 * <p>Arguments: FILE BYTES. About once a second, the file gets a line with the milliseconds and the records so far.
 */
public final class Shuffle implements FilterFunction<byte[]> {
    private static final long serialVersionUID = 1;
    private static final int RECORDS_PER_LOOK = 1024;

    private final String file;
    private long count;
    private long nextReportMs;

    private Shuffle(String file) {
        this.file = file;
    }

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        byte[] record = new byte[Integer.parseInt(arguments[1])];
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.getConfig().enableObjectReuse();
        env.setParallelism(1)
                .fromSequence(0, Long.MAX_VALUE - 1)
                .map(number -> record, PrimitiveArrayTypeInfo.BYTE_PRIMITIVE_ARRAY_TYPE_INFO)
                .rebalance()
                .filter(new Shuffle(arguments[0])).slotSharingGroup("receiver")
                .sinkTo(new DiscardingSink<>());
        env.execute();
    }

    @Override
    public boolean filter(byte[] record) throws Exception {
        if (++count % RECORDS_PER_LOOK == 0 && System.currentTimeMillis() >= nextReportMs) {
            long nowMs = System.currentTimeMillis();
            String line = nowMs + " " + count + "\n";
            Files.writeString(Path.of(file), line, StandardOpenOption.CREATE, StandardOpenOption.APPEND);
            nextReportMs = nowMs + 1000;
        }
        return false;
    }
}
