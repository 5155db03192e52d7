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
 * Counts words with Kafka Streams: {@code WordCount BOOTSTRAP TOPIC [--kill-file FILE] [--exactly-once]}.
 *
 * <p>It runs twice, and finds an empty disk both times. The second run has the first one's counts only from the changelog, a compacted
 * topic, and a broker may die while it counts: {@code KILLS} times, once unless the environment says otherwise.
 */
final class WordCount {
    private static final int PARTITIONS = 2;
    private static final int RUNS = 2;
    private static final int LINES = 500;
    private static final int KILLS = Integer.parseInt(System.getenv().getOrDefault("KILLS", "1"));
    private static final List<String> WORDS = List.of("ant", "bee", "cat", "dog", "eel", "fox", "gnu", "hen", "ibis", "jay");
    private static final String COUNTS = "counts";
    private static final Duration PATIENCE = Duration.ofSeconds(60);

    private WordCount() {}

    public static void main(String[] arguments) {
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        try {
            List<String> options = List.of(arguments);
            int file = options.indexOf("--kill-file") + 1;
            Path killFile = file > 0 ? Path.of(options.get(file)) : null;
            String guarantee = options.contains("--exactly-once") ? "exactly_once_v2" : "at_least_once";
            System.out.println(play(arguments[0], arguments[1], killFile, guarantee));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static String play(String bootstrap, String topic, Path killFile, String guarantee) throws Exception {
        Map<String, Object> brokers = Map.of("bootstrap.servers", bootstrap);
        try (Admin admin = Admin.create(brokers)) {
            admin.createTopics(Set.of(new NewTopic(topic, Optional.of(PARTITIONS), Optional.empty()))).all().get();
        }
        Properties settings = new Properties();
        settings.putAll(brokers);
        settings.put("application.id", topic);
        settings.put("processing.guarantee", guarantee);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Streams does not leave its group when it ends: the next run waits for this.
        settings.put("session.timeout.ms", 6000);
        Map<String, Long> written = new HashMap<>();
        try (Producer<String, String> producer = new KafkaProducer<>(brokers, new StringSerializer(), new StringSerializer())) {
            for (int run = 1; run <= RUNS; run++) {
                Path asked = run == RUNS ? killFile : null;
                try (KafkaStreams streams = new KafkaStreams(topology(topic), settings)) {
                    streams.cleanUp();
                    write(producer, topic, written);
                    streams.start();
                    await(streams, written);
                    for (int kill = 0; kill < (asked == null ? 1 : KILLS); kill++) {
                        ask(asked, "kill");
                        write(producer, topic, written);
                        await(streams, written);
                        ask(asked, "start");
                    }
                }
            }
        }
        return written.values().stream().mapToLong(Long::longValue).sum() / 2 + " lines, their words counted in " + RUNS + " runs";
    }

    /** Has something happen to a broker, if there is a file to ask in: whoever did it removes the file. */
    private static void ask(Path file, String wish) throws IOException, InterruptedException {
        if (file == null) {
            return;
        }
        Path draft = Path.of(file + ".draft");
        Files.writeString(draft, wish);
        Files.move(draft, file, StandardCopyOption.ATOMIC_MOVE);
        long until = System.nanoTime() + PATIENCE.toNanos();
        while (Files.exists(file)) {
            if (System.nanoTime() > until) {
                throw new IllegalStateException("nobody did what " + file + " says");
            }
            Thread.sleep(50);
        }
    }

    private static Topology topology(String topic) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(topic)
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word)
                .count(Materialized.as(COUNTS));
        return builder.build();
    }

    /** Writes lines of two words, and adds these to what was written. */
    private static void write(Producer<String, String> producer, String topic, Map<String, Long> written) {
        for (int line = 0; line < LINES; line++) {
            String first = WORDS.get(line % WORDS.size());
            String second = WORDS.get(line / WORDS.size() % WORDS.size());
            producer.send(new ProducerRecord<>(topic, first + " " + second));
            written.merge(first, 1L, Long::sum);
            written.merge(second, 1L, Long::sum);
        }
        producer.flush();
    }

    /** Returns when the counts are what was written. */
    private static void await(KafkaStreams streams, Map<String, Long> written) throws InterruptedException {
        long began = System.nanoTime();
        Map<String, Long> counted = counted(streams);
        while (!counted.equals(written)) {
            if (System.nanoTime() - began > PATIENCE.toNanos()) {
                throw new IllegalStateException("written " + written + ", but counted " + counted + " while " + streams.state());
            }
            Thread.sleep(100);
            counted = counted(streams);
        }
    }

    private static Map<String, Long> counted(KafkaStreams streams) {
        Map<String, Long> counted = new HashMap<>();
        try {
            ReadOnlyKeyValueStore<String, Long> store =
                    streams.store(StoreQueryParameters.fromNameAndType(COUNTS, QueryableStoreTypes.keyValueStore()));
            try (KeyValueIterator<String, Long> all = store.all()) {
                while (all.hasNext()) {
                    KeyValue<String, Long> next = all.next();
                    counted.put(next.key, next.value);
                }
            }
        } catch (InvalidStateStoreException error) {
            // Not while it starts.
        }
        return counted;
    }
}
