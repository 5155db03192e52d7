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

/**
 * Runs the produce and consume scenario with the Apache Kafka Java client.
 *
 * <p>Usage: {@code Client BOOTSTRAP TOPIC [--kill-file FILE] [--group-protocol consumer]}
 */
final class Client {
    private Client() {}

    public static void main(String[] arguments) {
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        try {
            System.out.println(run(List.of(arguments)));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static String run(List<String> arguments) throws Exception {
        Map<String, Object> baseConfig = Map.of("bootstrap.servers", arguments.get(0));
        String topic = arguments.get(1);
        Scenario scenario = new Scenario(option(arguments, "--kill-file").map(Path::of).orElse(null));
        try (Admin admin = Admin.create(baseConfig)) {
            admin.createTopics(Set.of(new NewTopic(topic, Optional.of(Scenario.PARTITIONS), Optional.empty()))).all().get();
        }

        Map<String, Object> consumerConfig = new HashMap<>(baseConfig);
        consumerConfig.put("group.id", topic + "-readers");
        consumerConfig.put("auto.offset.reset", "earliest");
        consumerConfig.put("enable.auto.commit", false);
        option(arguments, "--group-protocol").ifPresent(protocol -> consumerConfig.put("group.protocol", protocol));
        Map<String, Object> producerConfig = new HashMap<>(baseConfig);
        producerConfig.put("compression.type", "lz4");
        try (Producer<String, String> producer = new KafkaProducer<>(producerConfig, new StringSerializer(), new StringSerializer());
                Consumer<String, String> consumer = new KafkaConsumer<>(consumerConfig, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(Set.of(topic));
            while (scenario.nextStage()) {
                produceStage(scenario, producer, topic);
                while (scenario.shouldPoll()) {
                    for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(100))) {
                        scenario.onRecord(record.partition(), record.offset(), record.key(), record.value());
                    }
                }
                consumer.commitSync();
            }
            Map<Integer, Long> committed = new HashMap<>();
            consumer.committed(consumer.assignment()).forEach((topicPartition, offset) -> committed.put(topicPartition.partition(), offset.offset()));
            return scenario.verifyOffsets(committed);
        }
    }

    /** Produces the records of the current stage and waits until they are acknowledged. */
    private static void produceStage(Scenario scenario, Producer<String, String> producer, String topic) throws Exception {
        List<Future<RecordMetadata>> deliveries = new ArrayList<>();
        while (scenario.hasNextRecord()) {
            int number = scenario.nextRecord();
            deliveries.add(producer.send(new ProducerRecord<>(topic, Scenario.key(number), Integer.toString(number))));
        }
        for (Future<RecordMetadata> delivery : deliveries) {
            delivery.get();
        }
    }

    private static Optional<String> option(List<String> arguments, String name) {
        int index = arguments.indexOf(name);
        return index < 0 ? Optional.empty() : Optional.of(arguments.get(index + 1));
    }
}
