import java.io.IOException;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Stream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Counts the numbers of NAME-in by key, and writes "NUMBER COUNT" to NAME-out exactly once.
 *
 * <p>Its arguments are KEY=VALUE: {@code name}, Kafka's properties, and optionally {@code keys}, {@code bytes} of state
 * for each key, {@code delay} in ms for each record, and a {@code fault}.
 */
public final class Counts {
    private Counts() {}

    /** With KAFKA_PASSWORD, it logs in over TLS, and trusts the file broker.pem. */
    public static void main(String[] arguments) throws Exception {
        Properties given = new Properties();
        given.putAll(Map.of("keys", "16", "bytes", "0", "delay", "0", "fault", "", "transaction.timeout.ms", "900000"));
        given.putAll(Map.of("isolation.level", "read_committed", "enable.metrics.push", "false"));
        Stream.of(arguments).forEach(word -> given.put(word.split("=")[0], word.split("=")[1]));
        if (given.get("fault").equals("throws")) {
            throw new IllegalStateException("this version throws");
        }
        if (System.getenv("KAFKA_PASSWORD") != null) {
            given.putAll(Map.of("security.protocol", "SASL_SSL", "sasl.mechanism", "PLAIN"));
            given.putAll(Map.of("ssl.truststore.type", "PEM", "ssl.truststore.location", "broker.pem"));
            given.put("sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required "
                    + "username=\"team\" password=\"" + System.getenv("KAFKA_PASSWORD") + "\";");
        }

        String name = given.getProperty("name");
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setProperties(given)
                .setTopics(name + "-in")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
                .setKafkaProducerConfig(given)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(name)
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic(name + "-out").setValueSerializationSchema(new SimpleStringSchema()).build())
                .build();

        int keys = Integer.parseInt(given.getProperty("keys"));
        int delayMs = Integer.parseInt(given.getProperty("delay"));
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers").uid("numbers")
                .filter(number -> {
                    Thread.sleep(delayMs);
                    return true;
                })
                .keyBy(number -> Integer.parseInt(number) % keys, Types.INT)
                .map(new Count(given.getProperty("fault"), Integer.parseInt(given.getProperty("bytes")))).uid("count")
                .sinkTo(sink).uid("out");
        env.execute(name);
    }

    /** The state of a key is its count, and random bytes that are written once. */
    private static final class Count extends RichMapFunction<String, String> implements CheckpointedFunction {
        private static final long serialVersionUID = 1L;

        private final String fault;
        private final int bytes;
        private transient ValueState<Long> count;
        private transient ValueState<byte[]> padding;
        private int seen;

        Count(String fault, int bytes) {
            this.fault = fault;
            this.bytes = bytes;
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {
            count = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("count", Types.LONG));
            padding = context.getKeyedStateStore().getState(new ValueStateDescriptor<>("padding", byte[].class));
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) throws InterruptedException {
            Thread.sleep(fault.equals("slow_checkpoint") && seen > 0 ? 25_000 : 0);
        }

        @Override
        public String map(String number) throws IOException {
            if (++seen > 5 && fault.equals("crashes")) {
                throw new IOException("this version crashes");
            }

            if (count.value() == null) {
                byte[] random = new byte[bytes];
                ThreadLocalRandom.current().nextBytes(random);
                padding.update(random);
            }
            count.update(Objects.requireNonNullElse(count.value(), 0L) + 1);
            return number + " " + count.value();
        }
    }
}
