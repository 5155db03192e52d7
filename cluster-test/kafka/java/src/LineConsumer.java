import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java consumer that received_records.py and subscription_forms.py drive. */
public final class LineConsumer {
    private LineConsumer() {}

    private static final String PROTOCOL = System.getenv().getOrDefault("GROUP_PROTOCOL", "classic");

    private static void subscribe(KafkaConsumer<?, ?> consumer, List<String> topics)
            throws ReflectiveOperationException {
        String first = topics.getFirst();
        if (!first.startsWith("^")) {
            consumer.subscribe(topics);
        } else if (PROTOCOL.equals("classic") || "1".equals(System.getenv("CLIENT_REGEX"))) {
            consumer.subscribe(Pattern.compile(first));
        } else {
            // Version 3 of the client does not have this class.
            Class<?> type = Class.forName("org.apache.kafka.clients.consumer.SubscriptionPattern");
            Object pattern = type.getConstructor(String.class).newInstance(first);
            KafkaConsumer.class.getMethod("subscribe", type).invoke(consumer, pattern);
        }
    }

    public static void main(String[] args) throws ReflectiveOperationException {
        Map<String, Object> config = Map.of(
                "bootstrap.servers", args[0],
                "group.id", args[1],
                "group.protocol", PROTOCOL,
                "auto.offset.reset", args[2],
                "enable.auto.commit", false,
                "allow.auto.create.topics", false,
                "metadata.max.age.ms", 1000);
        var inputClosed = CompletableFuture.runAsync(() -> new Scanner(System.in).hasNext());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            subscribe(consumer, List.of(args).subList(3, args.length));
            while (!inputClosed.isDone()) {
                var records = consumer.poll(Duration.ofMillis(200));
                try {
                    if (!records.isEmpty()) {
                        consumer.commitSync();
                    }
                } catch (KafkaException error) {
                    System.err.println(error);
                }
                records.forEach(record -> System.out.println(record.value()));
            }
        }
    }
}
