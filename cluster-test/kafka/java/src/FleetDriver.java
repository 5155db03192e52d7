import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.security.scram.ScramLoginModule;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Runs the fleet's Java clients, each on a thread. cluster-test/fleet/driver.py describes the protocol. */
public final class FleetDriver {
    private final String name;
    private final String topic;
    private final Map<String, Object> config = new HashMap<>();
    private final BlockingQueue<ProducerRecord<String, String>> unsent = new LinkedBlockingQueue<>();
    private volatile boolean stopped;

    private FleetDriver(String name, String topic, String bootstrap) {
        this.name = name;
        this.topic = topic;
        config.put("bootstrap.servers", bootstrap);
        if (System.getenv("FLEET_CA") != null) {
            config.put("security.protocol", "SASL_SSL");
            config.put("ssl.truststore.type", "PEM");
            config.put("ssl.truststore.location", System.getenv("FLEET_CA"));
            config.put("sasl.mechanism", "SCRAM-SHA-512");
            config.put("sasl.jaas.config", "%s required username=\"%s\" password=\"%s\";".formatted(
                    ScramLoginModule.class.getName(), System.getenv("FLEET_USER"), System.getenv("FLEET_PASSWORD")));
        }
    }

    public static void main(String[] args) {
        Map<String, FleetDriver> clients = new HashMap<>();
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] fields = input.nextLine().split(" ");
            switch (fields[0]) {
                case "start" -> {
                    var client = new FleetDriver(fields[1], fields[3], fields[4]);
                    clients.put(client.name, client);
                    new Thread(() -> client.run(fields[2]), client.name).start();
                }
                case "send" -> {
                    var client = clients.get(fields[1]);
                    client.unsent.add(new ProducerRecord<>(client.topic, Integer.valueOf(fields[2]), null, fields[3]));
                }
                case "stop" -> clients.remove(fields[1]).stopped = true;
                default -> throw new IllegalArgumentException(fields[0]);
            }
        }
        System.exit(0);
    }

    private void run(String role) {
        try {
            switch (role) {
                case "producer" -> produce();
                case "transactional" -> produceTransactions();
                case "group" -> consume();
                default -> throw new IllegalArgumentException(role);
            }
        } catch (InterruptedException | RuntimeException error) {
            reportError(error);
            report("error", "fatal");
        }
    }

    private void produce() throws InterruptedException {
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            while (!stopped) {
                for (var record : takeUnsent()) {
                    producer.send(record, (metadata, error) -> {
                        if (error != null) {
                            reportError(error);
                        }
                        report(error == null ? "done" : "failed", record.value());
                    });
                }
            }
        }
    }

    private List<ProducerRecord<String, String>> takeUnsent() throws InterruptedException {
        List<ProducerRecord<String, String>> records = new ArrayList<>();
        var first = unsent.poll(1, TimeUnit.SECONDS);
        if (first != null) {
            records.add(first);
            unsent.drainTo(records);
        }
        return records;
    }

    private void produceTransactions() throws InterruptedException {
        config.put("transactional.id", name);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            retryOnTimeout(producer::initTransactions);
            while (!stopped) {
                var records = takeUnsent();
                if (records.isEmpty()) {
                    continue;
                }
                try {
                    producer.beginTransaction();
                    records.forEach(producer::send);
                    retryOnTimeout(producer::commitTransaction);
                    records.forEach(record -> report("done", record.value()));
                } catch (KafkaException error) {
                    reportError(error);
                    retryOnTimeout(producer::abortTransaction);
                    records.forEach(record -> report("aborted", record.value()));
                }
            }
        }
    }

    /** After a timeout, a transactional producer permits only the same call again. */
    private void retryOnTimeout(Runnable call) {
        while (true) {
            try {
                call.run();
                return;
            } catch (TimeoutException error) {
                reportError(error);
            }
        }
    }

    private void consume() throws InterruptedException {
        config.put("group.id", name);
        config.put("auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (!stopped) {
                try {
                    consumer.poll(Duration.ofSeconds(1)).forEach(record -> report("done", record.value()));
                } catch (KafkaException error) {
                    reportError(error);
                    Thread.sleep(100);
                }
            }
        }
    }

    private void reportError(Exception error) {
        error.printStackTrace();
        report("error", error.getClass().getSimpleName());
    }

    private void report(String event, String detail) {
        System.out.println(event + " " + name + " " + detail);
    }
}
