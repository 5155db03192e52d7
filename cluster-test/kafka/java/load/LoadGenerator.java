import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java client of the {@code kafka-1k} benchmark. It serves all rounds of a cluster, so that its JVM stays warm.
 *
 * <p>Usage: {@code LoadGenerator BOOTSTRAP}. Reads one command per line, and responds to each with a number:
 *
 * <pre>
 * create TOPIC PARTITIONS [NAME=VALUE...]   the number of records in the new topic
 * count TOPIC                               the sum of the end offsets
 * write TOPIC RECORDS BATCH_BYTES           the number of acknowledged records
 * read TOPIC RECORDS_PER_PARTITION          the number of records read from the ends of the partitions
 * </pre>
 */
final class LoadGenerator {
    private static final int VALUE_BYTES = 1024;
    private static final long DEFAULT_BUFFER_BYTES = 32 << 20;
    private static final long MIN_BUFFERED_BATCHES = 128;
    private static final Duration TIMEOUT = Duration.ofSeconds(60);

    private final String bootstrap;
    private final Map<String, List<TopicPartition>> partitionsByTopic = new HashMap<>();

    private LoadGenerator(String bootstrap) {
        this.bootstrap = bootstrap;
    }

    public static void main(String[] arguments) throws Exception {
        LoadGenerator generator = new LoadGenerator(arguments[0]);
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            System.out.println("result " + generator.execute(List.of(line.split(" "))));
        }
    }

    private long execute(List<String> words) throws Exception {
        String topic = words.get(1);
        return switch (words.get(0)) {
            case "create" -> create(topic, Integer.parseInt(words.get(2)), words.subList(3, words.size()));
            case "count" -> count(topic);
            case "write" -> write(topic, Integer.parseInt(words.get(2)), Integer.parseInt(words.get(3)));
            case "read" -> read(topic, Long.parseLong(words.get(2)));
            default -> throw new IllegalArgumentException("unknown command: " + words.get(0));
        };
    }

    private long create(String topic, int partitions, List<String> settings) throws Exception {
        Map<String, String> configs = settings.stream()
                .map(setting -> setting.split("=", 2))
                .collect(Collectors.toMap(pair -> pair[0], pair -> pair[1]));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            admin.createTopics(Set.of(new NewTopic(topic, partitions, (short) 3).configs(configs))).all().get();
        }
        partitionsByTopic.put(topic, IntStream.range(0, partitions).mapToObj(index -> new TopicPartition(topic, index)).toList());
        // Counting waits until every partition has a leader.
        return count(topic);
    }

    private long count(String topic) {
        try (KafkaConsumer<byte[], byte[]> consumer = newConsumer()) {
            return consumer.endOffsets(partitionsByTopic.get(topic), TIMEOUT).values().stream().mapToLong(Long::longValue).sum();
        }
    }

    private long write(String topic, int records, int batchBytes) {
        // A producer that runs out of buffers sends its batches nearly empty, so the pool must hold more batches than
        // can be in flight.
        long bufferBytes = Math.max(DEFAULT_BUFFER_BYTES, MIN_BUFFERED_BATCHES * batchBytes);
        Map<String, Object> config = Map.of(
                "bootstrap.servers", bootstrap, "acks", "all", "enable.idempotence", "true",
                "batch.size", batchBytes, "buffer.memory", bufferBytes);
        AtomicLong acknowledged = new AtomicLong();
        byte[] value = new byte[VALUE_BYTES];
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (int index = 0; index < records; index++) {
                byte[] key = Integer.toString(100_000_000 + index).getBytes(StandardCharsets.US_ASCII);
                producer.send(new ProducerRecord<>(topic, key, value), (metadata, error) -> {
                    if (error == null) {
                        acknowledged.incrementAndGet();
                    }
                });
            }
        }
        return acknowledged.get();
    }

    private long read(String topic, long recordsPerPartition) {
        List<TopicPartition> partitions = partitionsByTopic.get(topic);
        KafkaConsumer<byte[], byte[]> consumer = newConsumer();
        consumer.assign(partitions);
        consumer.endOffsets(partitions, TIMEOUT).forEach((partition, end) -> consumer.seek(partition, end - recordsPerPartition));
        long received = 0;
        while (received < recordsPerPartition * partitions.size()) {
            int count = consumer.poll(TIMEOUT).count();
            if (count == 0) {
                break;
            }
            received += count;
        }
        // A graceful close would wait for the last long poll, which is not part of the read.
        consumer.close(CloseOptions.timeout(Duration.ZERO));
        return received;
    }

    private KafkaConsumer<byte[], byte[]> newConsumer() {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "allow.auto.create.topics", "false");
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }
}
