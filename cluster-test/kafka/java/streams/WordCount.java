import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.errors.InvalidStateStoreException;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.KeyValueIterator;
import org.apache.kafka.streams.state.QueryableStoreTypes;
import org.apache.kafka.streams.state.ReadOnlyKeyValueStore;

/**
 * Counts words with Kafka Streams.
 *
 * <p>Usage: {@code WordCount BOOTSTRAP TOPIC [--kill-file FILE] [--exactly-once]}
 *
 * <p>The application runs twice, each time without local state, so the second run must restore the counts of
 * the first from the compacted changelog topic. With a kill file, a broker is killed during the second run.
 * The {@code KILLS} environment variable sets how often (default 1).
 */
final class WordCount {
    private static final int PARTITIONS = 2;
    private static final int RUNS = 2;
    private static final int LINES = 500;
    private static final int KILLS = Integer.parseInt(System.getenv().getOrDefault("KILLS", "1"));
    private static final List<String> WORDS = List.of("ant", "bee", "cat", "dog", "eel", "fox", "gnu", "hen", "ibis", "jay");
    private static final String STORE_NAME = "counts";
    private static final Duration TIMEOUT = Duration.ofSeconds(60);

    private WordCount() {}

    public static void main(String[] arguments) {
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        try {
            List<String> options = List.of(arguments);
            int file = options.indexOf("--kill-file") + 1;
            Path killFile = file > 0 ? Path.of(options.get(file)) : null;
            String guarantee = options.contains("--exactly-once") ? "exactly_once_v2" : "at_least_once";
            System.out.println(runScenario(arguments[0], arguments[1], killFile, guarantee));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static String runScenario(String bootstrap, String topic, Path killFile, String guarantee) throws Exception {
        Map<String, Object> baseConfig = Map.of("bootstrap.servers", bootstrap);
        try (Admin admin = Admin.create(baseConfig)) {
            admin.createTopics(Set.of(new NewTopic(topic, Optional.of(PARTITIONS), Optional.empty()))).all().get();
        }
        Properties settings = new Properties();
        settings.putAll(baseConfig);
        settings.put("application.id", topic);
        settings.put("processing.guarantee", guarantee);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Streams does not leave its group on close, so the next run has to wait for this timeout.
        settings.put("session.timeout.ms", 6000);
        Map<String, Long> expected = new HashMap<>();
        try (Producer<String, String> producer = new KafkaProducer<>(baseConfig, new StringSerializer(), new StringSerializer())) {
            for (int run = 1; run <= RUNS; run++) {
                Path runKillFile = run == RUNS ? killFile : null;
                try (KafkaStreams streams = new KafkaStreams(topology(topic), settings)) {
                    streams.cleanUp();
                    produceLines(producer, topic, expected);
                    streams.start();
                    awaitCounts(streams, expected);
                    for (int kill = 0; kill < (runKillFile == null ? 1 : KILLS); kill++) {
                        request(runKillFile, "kill");
                        produceLines(producer, topic, expected);
                        awaitCounts(streams, expected);
                        request(runKillFile, "start");
                    }
                }
            }
        }
        return expected.values().stream().mapToLong(Long::longValue).sum() / 2 + " lines counted correctly in " + RUNS + " runs";
    }

    /**
     * Asks the test runner to kill or start a broker, and waits until the runner deletes the kill file. Does
     * nothing if {@code file} is null.
     */
    private static void request(Path file, String action) throws IOException, InterruptedException {
        if (file == null) {
            return;
        }
        Path tempFile = Path.of(file + ".tmp");
        Files.writeString(tempFile, action);
        Files.move(tempFile, file, StandardCopyOption.ATOMIC_MOVE);
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        while (Files.exists(file)) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("timed out waiting for the request in " + file);
            }
            Thread.sleep(50);
        }
    }

    private static Topology topology(String topic) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(topic)
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word)
                .count(Materialized.as(STORE_NAME));
        return builder.build();
    }

    /** Produces lines of two words each, and adds the words to the expected counts. */
    private static void produceLines(Producer<String, String> producer, String topic, Map<String, Long> expected) {
        for (int line = 0; line < LINES; line++) {
            String first = WORDS.get(line % WORDS.size());
            String second = WORDS.get(line / WORDS.size() % WORDS.size());
            producer.send(new ProducerRecord<>(topic, first + " " + second));
            expected.merge(first, 1L, Long::sum);
            expected.merge(second, 1L, Long::sum);
        }
        producer.flush();
    }

    /** Waits until the state store contains the expected counts. */
    private static void awaitCounts(KafkaStreams streams, Map<String, Long> expected) throws InterruptedException {
        long startedAt = System.nanoTime();
        Map<String, Long> actual = readCounts(streams);
        while (!actual.equals(expected)) {
            if (System.nanoTime() - startedAt > TIMEOUT.toNanos()) {
                throw new IllegalStateException("expected " + expected + ", but counted " + actual + " in state " + streams.state());
            }
            Thread.sleep(100);
            actual = readCounts(streams);
        }
    }

    private static Map<String, Long> readCounts(KafkaStreams streams) {
        Map<String, Long> actual = new HashMap<>();
        try {
            ReadOnlyKeyValueStore<String, Long> store =
                    streams.store(StoreQueryParameters.fromNameAndType(STORE_NAME, QueryableStoreTypes.keyValueStore()));
            try (KeyValueIterator<String, Long> all = store.all()) {
                while (all.hasNext()) {
                    KeyValue<String, Long> next = all.next();
                    actual.put(next.key, next.value);
                }
            }
        } catch (InvalidStateStoreException error) {
            // The store cannot be queried while Streams is starting.
        }
        return actual;
    }
}
