import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes numbers to NAME-in, and prints each committed record of NAME-out with its time. Arguments: the broker and NAME.
 *
 * <p>A line of input is the count of records for each second, and optionally the seconds of each transaction. It is
 * answered with the number of records sent. The last of the four partitions is quiet outside transactions.
 * Outside transactions, it also prints the time at which it sends each number.
 */
public final class Traffic {
    private static final int TICKS_PER_SECOND = 20;

    private Traffic() {}

    /** Runs until it is killed. */
    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        Map<String, Object> options = new HashMap<>(Map.of("bootstrap.servers", arguments[0]));
        options.putAll(Map.of("delivery.timeout.ms", 600_000, "max.block.ms", 600_000, "linger.ms", 20));
        KafkaProducer<String, String> plain = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer());
        options.put("transactional.id", arguments[1]);
        KafkaProducer<String, String> bursts = new KafkaProducer<>(options, new StringSerializer(), new StringSerializer());
        bursts.initTransactions();

        // This creates the topics.
        plain.partitionsFor(arguments[1] + "-in");
        plain.partitionsFor(arguments[1] + "-out");
        new Thread(() -> consume(arguments[0], arguments[1] + "-out")).start();
        produce(plain, bursts, arguments[1] + "-in");
    }

    private static void produce(KafkaProducer<String, String> plain, KafkaProducer<String, String> bursts, String topic)
            throws Exception {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        int rate = 0;
        int seconds = 0;
        int credit = 0;
        for (int sent = 0; true; Thread.sleep(seconds == 0 ? 1000 / TICKS_PER_SECOND : seconds * 1000L)) {
            if (commands.ready()) {
                String[] words = commands.readLine().split(" ");
                rate = Integer.parseInt(words[0]);
                seconds = Integer.parseInt(words[1]);
                plain.flush();
                System.out.println("sent " + sent);
            }

            if (seconds == 0) {
                for (credit += rate; credit >= TICKS_PER_SECOND; credit -= TICKS_PER_SECOND, sent++) {
                    System.out.println("put " + System.currentTimeMillis() + " " + sent);
                    plain.send(new ProducerRecord<>(topic, sent < 4 ? sent : sent % 3, null, Integer.toString(sent)));
                }
            } else {
                bursts.beginTransaction();
                for (int end = sent + rate * seconds; sent < end; sent++) {
                    bursts.send(new ProducerRecord<>(topic, sent % 4, null, Integer.toString(sent)));
                }
                bursts.commitTransaction();
            }
        }
    }

    private static void consume(String broker, String topic) {
        Map<String, Object> options =
                Map.of("bootstrap.servers", broker, "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        StringDeserializer text = new StringDeserializer();
        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(options, text, text);
        consumer.assign(Stream.of(0, 1, 2, 3).map(index -> new TopicPartition(topic, index)).collect(Collectors.toList()));
        while (true) {
            consumer.poll(Duration.ofSeconds(1))
                    .forEach(record -> System.out.println("got " + System.currentTimeMillis() + " " + record.value()));
        }
    }
}
