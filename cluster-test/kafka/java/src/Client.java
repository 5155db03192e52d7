import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes and reads with Kafka's own client: {@code Client BOOTSTRAP TOPIC [--kill-file FILE] [--group-protocol consumer]}. */
final class Client {
    private Client() {}

    public static void main(String[] arguments) {
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        try {
            System.out.println(play(List.of(arguments)));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static String play(List<String> arguments) throws Exception {
        Map<String, Object> brokers = Map.of("bootstrap.servers", arguments.get(0));
        String topic = arguments.get(1);
        Scenario story = new Scenario(option(arguments, "--kill-file").map(Path::of).orElse(null));
        try (Admin admin = Admin.create(brokers)) {
            admin.createTopics(Set.of(new NewTopic(topic, Optional.of(Scenario.PARTITIONS), Optional.empty()))).all().get();
        }

        Map<String, Object> reader = new HashMap<>(brokers);
        reader.put("group.id", topic + "-readers");
        reader.put("auto.offset.reset", "earliest");
        reader.put("enable.auto.commit", false);
        option(arguments, "--group-protocol").ifPresent(protocol -> reader.put("group.protocol", protocol));
        Map<String, Object> writer = new HashMap<>(brokers);
        writer.put("compression.type", "lz4");
        try (Producer<String, String> producer = new KafkaProducer<>(writer, new StringSerializer(), new StringSerializer());
                Consumer<String, String> consumer = new KafkaConsumer<>(reader, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(Set.of(topic));
            while (story.next()) {
                write(story, producer, topic);
                while (story.reading()) {
                    for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
                        story.saw(record.partition(), record.offset(), record.key(), record.value());
                    }
                }
                consumer.commitSync();
            }
            Map<Integer, Long> committed = new HashMap<>();
            consumer.committed(consumer.assignment()).forEach((place, offset) -> committed.put(place.partition(), offset.offset()));
            return story.finish(committed);
        }
    }

    /** Writes the records of a stage, and returns when the brokers have them. */
    private static void write(Scenario story, Producer<String, String> producer, String topic) throws Exception {
        List<Future<RecordMetadata>> receipts = new ArrayList<>();
        while (story.writing()) {
            int number = story.write();
            receipts.add(producer.send(new ProducerRecord<>(topic, Scenario.key(number), Integer.toString(number))));
        }
        for (Future<RecordMetadata> receipt : receipts) {
            receipt.get();
        }
    }

    private static Optional<String> option(List<String> arguments, String name) {
        int at = arguments.indexOf(name);
        return at < 0 ? Optional.empty() : Optional.of(arguments.get(at + 1));
    }
}
