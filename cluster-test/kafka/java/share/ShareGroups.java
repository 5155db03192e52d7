import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ShareGroupDescription;
import org.apache.kafka.clients.admin.SharePartitionOffsetInfo;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.ShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Tests share groups with the Apache Kafka Java client. An instance is one topic with one share group.
 *
 * <p>Usage: {@code ShareGroups MODE BOOTSTRAP TOPIC [ARGUMENT...]}, with one of these modes:
 *
 * <ul>
 *   <li>{@code transcript} prints records, delivery counts and errors. transcript.txt is the output with Kafka.
 *   <li>{@code kills --kill-file FILE} runs twenty consumers while brokers are killed.
 * </ul>
 */
final class ShareGroups {
    private static final Duration POLL = Duration.ofMillis(100);
    private static final Duration TIMEOUT = Duration.ofSeconds(120);
    private static final String LOCK_DURATION = "share.record.lock.duration.ms";
    private static final String DELIVERY_LIMIT = "share.delivery.count.limit";
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    private static String bootstrap;
    private static Admin admin;
    private static Producer<String, String> producer;

    private final String topic;
    private final String group;
    private final List<String> lines = new ArrayList<>();

    private ShareGroups(String topic, int partitions, Optional<Short> replicas) throws Exception {
        this.topic = topic;
        group = topic + "-readers";
        admin.createTopics(Set.of(new NewTopic(topic, Optional.of(partitions), replicas))).all().get();
    }

    public static void main(String[] arguments) {
        System.getProperties().putIfAbsent("org.slf4j.simpleLogger.defaultLogLevel", "error");
        try {
            bootstrap = arguments[1];
            admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
            producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap), new StringSerializer(), new StringSerializer());
            switch (arguments[0]) {
                case "transcript" -> printTranscript(arguments[2]);
                case "kills" -> new ShareGroups(arguments[2], 3, Optional.of((short) 3)).consumeDuringKills(Path.of(arguments[4]));
                default -> throw new IllegalArgumentException("unknown mode " + arguments[0]);
            }
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private interface Case {
        void run(ShareGroups test) throws Exception;
    }

    /** Runs the cases concurrently, because Kafka takes several seconds to assign partitions to a new member. */
    private static void printTranscript(String prefix) throws Exception {
        Map<String, Case> cases = Map.of(
                "implicit", ShareGroups::implicitMode, "explicit", ShareGroups::explicitMode,
                "expiry", ShareGroups::lockExpiry, "close", ShareGroups::renewAndClose,
                "latest", ShareGroups::startAtLatest, "admin", ShareGroups::administration);
        Map<String, Future<List<String>>> results = new TreeMap<>();
        cases.forEach((name, body) -> results.put(name, THREADS.submit(() -> {
            ShareGroups test = new ShareGroups(prefix + "-" + name, 1, Optional.empty());
            body.run(test);
            return test.lines;
        })));
        for (var result : results.entrySet()) {
            result.getValue().get().forEach(line -> System.out.println(result.getKey() + ": " + line));
        }
    }

    private void implicitMode() throws Exception {
        startAtEarliest(Map.of());
        ProducerRecord<String, String> full = new ProducerRecord<>(topic, 0, 4_000_000_000L, "key", "value");
        full.headers().add("name", "text".getBytes(StandardCharsets.UTF_8)).add("null", null);
        producer.send(full);
        producer.send(new ProducerRecord<>(topic, 0, 5L, "tombstone", (String) null)).get();
        try (var consumer = subscribe("implicit")) {
            for (int received = 0; received < 2; ) {
                for (var record : poll(consumer)) {
                    received++;
                    lines.add(describe(record) + " key " + record.key() + " " + record.timestampType() + " " + record.timestamp() + " " + record.headers());
                    lines.add("acknowledge: " + outcome(() -> acknowledge(consumer, record, AcknowledgeType.ACCEPT)));
                }
            }
            commit(consumer);
            produce("later");
            poll(consumer).forEach(record -> lines.add(describe(record)));
            commit(consumer);
        }
        awaitNoLag();
    }

    private void explicitMode() throws Exception {
        startAtEarliest(Map.of(DELIVERY_LIMIT, "3"));
        produce("accept", "release once", "reject", "release always", "accept");
        try (var consumer = subscribe("explicit")) {
            for (int received = 0; received < 8; ) {
                for (var record : poll(consumer)) {
                    received++;
                    lines.add(describe(record));
                    boolean releases = record.value().equals("release always")
                            || record.value().equals("release once") && record.deliveryCount().orElseThrow() == 1;
                    AcknowledgeType other = record.value().equals("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
                    consumer.acknowledge(record, releases ? AcknowledgeType.RELEASE : other);
                }
            }
            // The brokers may divide the records into different responses.
            lines.sort(null);
            commit(consumer);
        }
        awaitNoLag();
    }

    private void lockExpiry() throws Exception {
        startAtEarliest(Map.of(LOCK_DURATION, "4000"));
        produce("slow");
        try (var slow = subscribe("explicit"); var other = subscribe("explicit")) {
            var held = poll(slow).iterator().next();
            lines.add(describe(held) + ", locked for " + slow.acquisitionLockTimeoutMs());
            var redelivered = poll(other).iterator().next();
            // A fetch that the slow consumer sent ahead may have acquired the record once more.
            lines.add("redelivered: " + (redelivered.deliveryCount().orElseThrow() > 1));
            slow.acknowledge(held);
            commit(slow);
            other.acknowledge(redelivered);
            commit(other);
        }
        awaitNoLag();
    }

    private void renewAndClose() throws Exception {
        startAtEarliest(Map.of());
        produce("unfinished");
        try (var consumer = subscribe("explicit")) {
            var record = poll(consumer).iterator().next();
            lines.add(describe(record));
            consumer.acknowledge(record, AcknowledgeType.RENEW);
            commit(consumer);
            lines.add("renewed " + describe(poll(consumer).iterator().next()));
        }
        try (var consumer = subscribe("implicit")) {
            poll(consumer).forEach(record -> lines.add(describe(record)));
            commit(consumer);
        }
        awaitNoLag();
    }

    private void startAtLatest() throws Exception {
        produce("old");
        try (var consumer = subscribe("implicit")) {
            await("a new record", () -> {
                produce("new");
                var records = consumer.poll(POLL).iterator();
                return records.hasNext() && lines.add("first record " + records.next().value());
            });
        }
    }

    private void administration() throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        produce("a", "b", "c");
        lines.add("describe a missing group: " + outcome(this::describeGroup));
        lines.add("invalid config: " + outcome(() -> configure(Map.of(DELIVERY_LIMIT, "many"))));
        lines.add("alter offsets: " + outcome(() -> admin.alterShareGroupOffsets(group, Map.of(partition, 2L)).all().get()));
        offsets().values().forEach(offset -> lines.add("start offset " + offset.startOffset() + ", lag " + offset.lag()));
        try (var consumer = subscribe("implicit")) {
            poll(consumer).forEach(record -> lines.add(describe(record)));
            ShareGroupDescription described = describeGroup();
            described.members().forEach(member -> lines.add(
                    described.groupState() + ", assigned " + member.assignment().topicPartitions().equals(Set.of(partition))));
            admin.listGroups().all().get().stream().filter(listed -> listed.groupId().equals(group))
                    .forEach(listed -> lines.add("listed as " + listed.type() + " " + listed.protocol() + " " + listed.groupState()));
            lines.add("alter offsets: " + outcome(() -> admin.alterShareGroupOffsets(group, Map.of(partition, 0L)).all().get()));
            lines.add("delete offsets: " + outcome(() -> admin.deleteShareGroupOffsets(group, Set.of(topic)).all().get()));
            lines.add("delete: " + outcome(() -> admin.deleteShareGroups(Set.of(group)).all().get()));
        }
        await("an empty group", () -> describeGroup().members().isEmpty());
        lines.add(describeGroup().groupState().toString());
        lines.add("delete offsets: " + outcome(() -> admin.deleteShareGroupOffsets(group, Set.of(topic)).all().get()));
        lines.add("delete: " + outcome(() -> admin.deleteShareGroups(Set.of(group)).all().get()));
        lines.add("describe a deleted group: " + outcome(this::describeGroup));
        admin.alterConsumerGroupOffsets(group, Map.of(partition, new OffsetAndMetadata(0))).all().get();
        lines.add("describe a consumer group: " + outcome(this::describeGroup));
    }

    /** Checks that every record is delivered, and that none returns after its acceptance was confirmed. */
    private void consumeDuringKills(Path killFile) throws Exception {
        startAtEarliest(Map.of(DELIVERY_LIMIT, "10", LOCK_DURATION, "15000"));
        Set<String> delivered = ConcurrentHashMap.newKeySet();
        Map<String, Long> confirmedAt = new ConcurrentHashMap<>();
        AtomicBoolean done = new AtomicBoolean();
        List<Future<?>> consumers = startConsumers(20, "explicit", consumer -> {
            // A poll can return records that arrived after the previous poll started, but no older ones.
            long previousPoll = System.nanoTime();
            while (!done.get()) {
                long thisPoll = System.nanoTime();
                var records = consumer.poll(Duration.ofSeconds(1));
                for (var record : records) {
                    if (confirmedAt.getOrDefault(record.value(), previousPoll) - previousPoll < 0) {
                        throw new IllegalStateException(describe(record) + " returned after a confirmed accept");
                    }
                    delivered.add(record.value());
                    consumer.acknowledge(record);
                }
                previousPoll = thisPoll;
                consumer.commitSync().forEach((TopicIdPartition partition, Optional<?> error) -> {
                    if (error.isEmpty()) {
                        records.records(partition.topicPartition()).forEach(record -> confirmedAt.putIfAbsent(record.value(), System.nanoTime()));
                    }
                });
            }
        });
        AtomicLong produced = new AtomicLong();
        Callable<Long> produceMore = () -> {
            rethrow(consumers);
            for (int count = 0; count < 10 && produced.get() < delivered.size() + 2_000; count++) {
                String number = Long.toString(produced.incrementAndGet());
                producer.send(new ProducerRecord<>(topic, number, number));
            }
            return produced.get();
        };
        await("the group to exist", () -> rethrow(consumers) && admin.listGroups().all().get().stream().anyMatch(listed -> listed.groupId().equals(group)));
        await("twenty members", () -> {
            Thread.sleep(500);
            return rethrow(consumers) && describeGroup().members().size() == 20;
        });
        int kills = Integer.parseInt(System.getenv().getOrDefault("KILLS", "3"));
        for (int step = 0; step < 2 * kills; step++) {
            Files.writeString(killFile, step % 2 == 0 ? "kill" : "start");
            await("the kill or restart", () -> produceMore.call() > 0 && !Files.exists(killFile));
            long target = delivered.size() + 500;
            await("progress", () -> produceMore.call() > 0 && delivered.size() > target);
        }
        producer.flush();
        await("all records", () -> rethrow(consumers) && delivered.size() == produced.get() && lag() == 0);
        done.set(true);
        for (Future<?> consumer : consumers) {
            consumer.get();
        }
        System.out.println(delivered.size() + " records delivered, " + confirmedAt.size() + " accepts confirmed, " + kills + " kills");
    }

    private List<Future<?>> startConsumers(int count, String mode, java.util.function.Consumer<ShareConsumer<String, String>> loop) {
        List<Future<?>> consumers = new ArrayList<>();
        while (consumers.size() < count) {
            consumers.add(THREADS.submit(() -> {
                try (var consumer = subscribe(mode)) {
                    loop.accept(consumer);
                }
            }));
        }
        return consumers;
    }

    /** Throws the exception of a consumer that has failed. Returns true otherwise. */
    private static boolean rethrow(List<Future<?>> consumers) throws Exception {
        for (Future<?> consumer : consumers) {
            if (consumer.isDone()) {
                consumer.get();
            }
        }
        return true;
    }

    private ShareConsumer<String, String> subscribe(String mode) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", group, "share.acknowledgement.mode", mode);
        ShareConsumer<String, String> consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(Set.of(topic));
        return consumer;
    }

    private void startAtEarliest(Map<String, String> others) throws Exception {
        Map<String, String> configs = new HashMap<>(others);
        configs.put("share.auto.offset.reset", "earliest");
        configure(configs);
    }

    private Void configure(Map<String, String> configs) throws Exception {
        List<AlterConfigOp> changes = new ArrayList<>();
        configs.forEach((name, value) -> changes.add(new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET)));
        return admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), changes)).all().get();
    }

    private void produce(String... values) throws Exception {
        for (String value : values) {
            producer.send(new ProducerRecord<>(topic, value)).get();
        }
    }

    /** Polls until there are records. */
    private static ConsumerRecords<String, String> poll(ShareConsumer<String, String> consumer) {
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        while (System.nanoTime() - deadline < 0) {
            var records = consumer.poll(POLL);
            if (!records.isEmpty()) {
                return records;
            }
        }
        throw new IllegalStateException("timed out waiting for records");
    }

    private static Void acknowledge(ShareConsumer<String, String> consumer, ConsumerRecord<String, String> record, AcknowledgeType type) {
        consumer.acknowledge(record, type);
        return null;
    }

    private void commit(ShareConsumer<String, String> consumer) {
        consumer.commitSync().values().forEach(error -> lines.add("commit: " + error.map(cause -> cause.getClass().getSimpleName()).orElse("ok")));
    }

    private ShareGroupDescription describeGroup() throws Exception {
        return admin.describeShareGroups(Set.of(group)).all().get().get(group);
    }

    private Map<TopicPartition, SharePartitionOffsetInfo> offsets() throws Exception {
        return admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())).all().get().get(group);
    }

    /** Returns the lag of the group, counting a partition whose lag is unknown as 1. */
    private long lag() throws Exception {
        var offsets = offsets().values();
        return offsets.isEmpty() ? 1 : offsets.stream().mapToLong(offset -> offset == null ? 1 : offset.lag().orElse(1L)).sum();
    }

    private void awaitNoLag() throws Exception {
        await("a lag of 0", () -> lag() == 0);
        lines.add("lag 0");
    }

    private static String describe(ConsumerRecord<String, String> record) {
        return "offset " + record.offset() + " (" + record.value() + ") delivery " + record.deliveryCount().orElseThrow();
    }

    /** Returns "ok", or the name of the exception that the action throws. */
    private static String outcome(Callable<?> action) {
        try {
            action.call();
            return "ok";
        } catch (Exception error) {
            return (error instanceof ExecutionException ? error.getCause() : error).getClass().getSimpleName();
        }
    }

    private static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TIMEOUT.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() - deadline > 0) {
                throw new IllegalStateException("timed out waiting for " + what);
            }
            Thread.sleep(20);
        }
    }
}
