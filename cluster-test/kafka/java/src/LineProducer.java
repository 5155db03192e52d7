import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java producer that deduplication.py drives. */
public final class LineProducer {
    private LineProducer() {}

    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "compression.type", args[1]);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
                var input = new Scanner(System.in)) {
            while (input.hasNextLine()) {
                String[] fields = input.nextLine().split(" ");
                producer.send(
                        new ProducerRecord<>(fields[0], fields.length > 2 ? fields[2] : null, fields[1]),
                        (record, error) -> System.out.println(error == null ? record.offset() : error));
            }
        }
    }
}
