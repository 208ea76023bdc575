import java.io.IOException;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichFlatMapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueState;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;

/**
 * Finds card testing: a thief tries a card with a tiny payment, and then makes a large one.
 *
 * <p>It reads "ID,CARD,CENTS" from the topic payments, and writes to the topic alerts exactly once.
 */
public final class FraudDetection {
    private static final long TINY_CENTS = 100;

    private FraudDetection() {}

    /** Arguments: Kafka's address, and the dollars above which a payment is large. */
    public static void main(String[] arguments) throws Exception {
        KafkaSource<String> payments = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("payments")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();

        KafkaSink<String> alerts = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("fraud")
                // The most that a broker allows by default.
                .setProperty("transaction.timeout.ms", "900000")
                .setRecordSerializer(KafkaRecordSerializationSchema.<String>builder()
                        .setTopic("alerts").setValueSerializationSchema(new SimpleStringSchema()).build())
                .build();

        // An upgrade finds each operator's state by its uid.
        StreamExecutionEnvironment env = StreamExecutionEnvironment.getExecutionEnvironment();
        env.fromSource(payments, WatermarkStrategy.noWatermarks(), "payments").uid("payments")
                .keyBy(payment -> payment.split(",")[1], Types.STRING)
                .flatMap(new Detector(Long.parseLong(arguments[1]))).uid("detector")
                .sinkTo(alerts).uid("alerts");
        env.execute("fraud detection");
    }

    /** Remembers each card's last payment. */
    private static final class Detector extends RichFlatMapFunction<String, String> {
        private static final long serialVersionUID = 1L;

        private final long limitDollars;
        private transient ValueState<Long> lastCents;

        Detector(long limitDollars) {
            this.limitDollars = limitDollars;
        }

        @Override
        public void open(OpenContext context) {
            lastCents = getRuntimeContext().getState(new ValueStateDescriptor<>("last", Types.LONG));
        }

        @Override
        public void flatMap(String payment, Collector<String> alerts) throws IOException {
            String[] fields = payment.split(",");
            long cents = Long.parseLong(fields[2]);

            boolean wasTested = lastCents.value() != null && lastCents.value() < TINY_CENTS;
            if (wasTested && cents > 100 * limitDollars) {
                alerts.collect("payment " + fields[0] + ": " + fields[1] + " paid over $" + limitDollars + " after a test");
            }
            lastCents.update(cents);
        }
    }
}
