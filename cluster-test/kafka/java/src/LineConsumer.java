import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The Java consumer that received_records.py drives. */
public final class LineConsumer {
    private LineConsumer() {}

    public static void main(String[] args) {
        Map<String, Object> config = Map.of(
                "bootstrap.servers", args[0],
                "group.id", args[1],
                "auto.offset.reset", args[2],
                "enable.auto.commit", false,
                "allow.auto.create.topics", false,
                "metadata.max.age.ms", 1000);
        var inputClosed = CompletableFuture.runAsync(() -> new Scanner(System.in).hasNext());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args).subList(3, args.length));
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
