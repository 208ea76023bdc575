import java.io.IOException;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.connector.source.ReaderOutput;
import org.apache.flink.api.connector.source.SourceReader;
import org.apache.flink.api.connector.source.SourceReaderContext;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource;
import org.apache.flink.api.connector.source.lib.NumberSequenceSource.NumberSequenceSplit;
import org.apache.flink.api.connector.source.lib.util.IteratorSourceReader;
import org.apache.flink.core.io.InputStatus;
import org.apache.flink.core.io.SimpleVersionedSerializer;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.util.NumberSequenceIterator;

/** The operators of the bad versions of {@link RunningSums}. */
final class Faulty {
    private Faulty() {}

    /** Has state of its own, and may throw at each commit. */
    static final class Committer
            implements MapFunction<Long, Long>, CheckpointedFunction, CheckpointListener {
        private static final long serialVersionUID = 1L;

        private final boolean fails;
        private transient ListState<Long> transactions;

        Committer(boolean fails) {
            this.fails = fails;
        }

        @Override
        public Long map(Long number) {
            return number;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) throws Exception {
            transactions = context.getOperatorStateStore()
                    .getListState(new ListStateDescriptor<>("open", Types.LONG));
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) throws Exception {
            transactions.add(context.getCheckpointId());
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) throws InterruptedException {
            if (!fails) {
                return;
            }

            // Meanwhile the real sink commits, which a rollback must not repeat.
            Thread.sleep(300);
            throw new IllegalStateException("this version cannot commit");
        }
    }

    /** Commits in the background, and learns only after 8 s that its first commit has failed. */
    static final class LateCommitter implements MapFunction<Long, Long>, CheckpointListener {
        private static final long serialVersionUID = 1L;

        private transient Instant failsAt;

        @Override
        public Long map(Long number) {
            if (failsAt != null && Instant.now().isAfter(failsAt)) {
                throw new IllegalStateException("this version's commit fails late");
            }
            return number;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            failsAt = Objects.requireNonNullElse(failsAt, Instant.now().plusSeconds(8));
        }
    }

    /** Reads the positions of the earlier source, and writes them in a later version, as a newer connector does. */
    static final class NewFormatSource extends NumberSequenceSource {
        private static final long serialVersionUID = 1L;

        NewFormatSource(long last) {
            super(0, last);
        }

        @Override
        public SimpleVersionedSerializer<NumberSequenceSplit> getSplitSerializer() {
            SimpleVersionedSerializer<NumberSequenceSplit> earlier = super.getSplitSerializer();
            return new SimpleVersionedSerializer<>() {
                @Override
                public int getVersion() {
                    return earlier.getVersion() + 1;
                }

                @Override
                public byte[] serialize(NumberSequenceSplit split) throws IOException {
                    return earlier.serialize(split);
                }

                @Override
                public NumberSequenceSplit deserialize(int version, byte[] bytes) throws IOException {
                    return earlier.deserialize(earlier.getVersion(), bytes);
                }
            };
        }
    }

    /** Reports the end of its input after a few numbers, and may forget its position. */
    static final class EndingSource extends NumberSequenceSource {
        private static final long serialVersionUID = 1L;

        private final boolean keepsPosition;

        EndingSource(long last, boolean keepsPosition) {
            super(0, last);
            this.keepsPosition = keepsPosition;
        }

        @Override
        public SourceReader<Long, NumberSequenceSplit> createReader(SourceReaderContext context) {
            return new EndingReader(context, keepsPosition);
        }
    }

    // The `try` warning is about `close`, which Flink's base class declares with `throws Exception`.
    @SuppressWarnings("try")
    private static final class EndingReader
            extends IteratorSourceReader<Long, NumberSequenceIterator, NumberSequenceSplit> {
        private final boolean keepsPosition;
        private int left;

        EndingReader(SourceReaderContext context, boolean keepsPosition) {
            super(context);
            this.keepsPosition = keepsPosition;
            left = keepsPosition ? 50 : 0;
        }

        @Override
        public InputStatus pollNext(ReaderOutput<Long> output) {
            return left-- > 0 ? super.pollNext(output) : InputStatus.END_OF_INPUT;
        }

        @Override
        public List<NumberSequenceSplit> snapshotState(long checkpoint) {
            return keepsPosition ? super.snapshotState(checkpoint) : List.of();
        }
    }
}
