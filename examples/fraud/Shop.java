import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends up to 50 payments a second, of which every hundredth is a fraud, and prints the committed alerts. */
public final class Shop {
    private Shop() {}

    /** The argument is Kafka's address. */
    public static void main(String[] arguments) {
        Map<String, Object> options = Map.of(
                "bootstrap.servers", arguments[0], "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        try (var payments = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer());
                var alerts = new KafkaConsumer<>(options, new StringDeserializer(), new StringDeserializer())) {
            alerts.assign(List.of(new TopicPartition("alerts", 0)));
            for (long id = 1; true; id++) {
                payments.send(new ProducerRecord<>("payments", payment(id)));
                alerts.poll(Duration.ofMillis(20)).forEach(alert -> System.out.println("ALERT " + alert.value()));
            }
        }
    }

    /** The test comes 99 payments before its fraud, so a job that lost its state would miss one. */
    private static String payment(long id) {
        String stolen = "card-" + (1000 + (id - 1) / 100);
        if (id % 100 == 1) {
            return id + "," + stolen + ",50";
        }
        return id % 100 == 0 ? id + "," + stolen + ",90000" : id + ",card-" + id % 997 + "," + (500 + id * 7919 % 80_000);
    }
}
