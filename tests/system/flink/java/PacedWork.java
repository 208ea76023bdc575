import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichFilterFunction;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.ReaderOutput;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource.NumberSequenceSplit;
import org.apache.flink.api.connector.source.lib.util.IteratorSourceReaderBase;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.core.io.InputStatus;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.functions.sink.v2.DiscardingSink;
import org.apache.flink.util.NumberSequenceIterator;

/**
 * A job with a backlog: a source, a keyed vertex that sleeps 20 ms a record and passes on every fourth, and a
 * vertex that sleeps 40 ms a record.
 *
 * <p>Argument: a file with {@code TIME_MS COUNT RATE}. COUNT records had arrived by then, and RATE more arrive
 * each second. While a file of that name with {@code .too-few} exists, a single subtask of the keyed vertex
 * fails.
 */
public final class PacedWork {
    /** Large records keep the backlog out of Flink's network buffers. */
    private static final int RECORD_BYTES = 8192;

    private PacedWork() {}

    /** Runs the job. */
    public static void main(String[] arguments) throws Exception {
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.enableCheckpointing(3000);
        env.fromSource(new Arrivals(arguments[0]), WatermarkStrategy.noWatermarks(), "arrivals")
                .setParallelism(1)
                .setMaxParallelism(1)
                .map(number -> Tuple2.of(number, new byte[RECORD_BYTES]))
                .returns(Types.TUPLE(Types.LONG, Types.PRIMITIVE_ARRAY(Types.BYTE)))
                .setParallelism(1)
                .keyBy(record -> record.f0, Types.LONG)
                .filter(new Select(arguments[0] + ".too-few"))
                .name("select")
                .rebalance()
                .filter(record -> work(40))
                .name("store")
                .sinkTo(new DiscardingSink<>());
        env.execute("paced work");
    }

    private static boolean work(long millis) throws InterruptedException {
        Thread.sleep(millis);
        return true;
    }

    private static final class Select extends RichFilterFunction<Tuple2<Long, byte[]>> {
        private static final long serialVersionUID = 1L;

        private final String tooFew;

        Select(String tooFew) {
            this.tooFew = tooFew;
        }

        @Override
        public void open(OpenContext context) {
            if (getRuntimeContext().getTaskInfo().getNumberOfParallelSubtasks() == 1
                    && Files.exists(Path.of(tooFew))) {
                throw new IllegalStateException("the state does not fit one subtask");
            }
        }

        @Override
        public boolean filter(Tuple2<Long, byte[]> record) throws InterruptedException {
            return work(20) && record.f0 % 4 == 0;
        }
    }

    private static final class Arrivals extends NumberSequenceSource {
        private static final long serialVersionUID = 1L;

        private final String file;

        Arrivals(String file) {
            super(1, Integer.MAX_VALUE);
            this.file = file;
        }

        @Override
        public SourceReader<Long, NumberSequenceSplit> createReader(SourceReaderContext context) {
            return new Reader(context, Path.of(file));
        }
    }

    private static final class Reader
            extends IteratorSourceReaderBase<Long, Long, NumberSequenceIterator, NumberSequenceSplit> {
        private final Path file;
        private volatile long last;

        Reader(SourceReaderContext context, Path file) {
            super(context);
            this.file = file;
            context.metricGroup().setPendingRecordsGauge(this::pending);
        }

        private long pending() {
            try {
                String[] words = Files.readString(file).split(" ");
                long millis = System.currentTimeMillis() - Long.parseLong(words[0]);
                return Long.parseLong(words[1]) + millis * Long.parseLong(words[2]) / 1000 - last;
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }

        @Override
        public InputStatus pollNext(ReaderOutput<Long> output) {
            return pending() > 0 ? super.pollNext(output) : InputStatus.NOTHING_AVAILABLE;
        }

        @Override
        public CompletableFuture<Void> isAvailable() {
            return new CompletableFuture<Void>().completeOnTimeout(null, 50, TimeUnit.MILLISECONDS);
        }

        @Override
        public void close() {}

        @Override
        protected Long convert(Long number) {
            last = number;
            return number;
        }
    }
}
