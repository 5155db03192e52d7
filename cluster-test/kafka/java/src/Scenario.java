import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * The produce and consume scenario that the Java client runs, and its checks.
 *
 * <p>The client produces 1,000 numbered records to a topic and consumes them in a consumer group. With a kill
 * file, it requests a broker kill after half of the records, and a restart after three quarters. To make a
 * request, it writes {@code kill} or {@code start} to the file and continues. The test runner carries out the
 * request and then deletes the file.
 */
final class Scenario {
    static final int PARTITIONS = 4;
    private static final int RECORDS = 1000;
    private static final int KEYS = 50;

    /** Allows for the client's 45 s session timeout plus several retry backoffs. */
    private static final Duration TIMEOUT = Duration.ofSeconds(120);

    /** The partition and offset of a record. */
    private record Position(int partition, long offset) {}

    /** The record number at which a stage ends, and the broker action requested at its start. */
    private record Stage(int end, String action) {}

    private static final Stage[] STAGES = {new Stage(500, ""), new Stage(750, "kill"), new Stage(RECORDS, "start")};

    private final Path killFile;
    private final long startedAt = System.nanoTime();
    private final Map<Integer, Position> positions = new HashMap<>();
    private final Map<String, Integer> lastByKey = new HashMap<>();
    private int stage = -1;
    private int produced;
    private int reread;
    private long quietUntil;

    /** Creates a scenario. {@code killFile} is null if no broker should be killed. */
    Scenario(Path killFile) {
        this.killFile = killFile;
    }

    /** Waits for the pending request, then starts the next stage. Returns false after the last one. */
    boolean nextStage() throws IOException, InterruptedException {
        while (isRequestPending()) {
            require(System.nanoTime() - startedAt < TIMEOUT.toNanos(), "timed out waiting for the request in " + killFile);
            Thread.sleep(50);
        }
        stage++;
        if (stage < STAGES.length && killFile != null && !STAGES[stage].action().isEmpty()) {
            Path tempFile = Path.of(killFile + ".tmp");
            Files.writeString(tempFile, STAGES[stage].action());
            Files.move(tempFile, killFile, StandardCopyOption.ATOMIC_MOVE);
        }
        return stage < STAGES.length;
    }

    /**
     * Returns whether the stage has another record to produce. While a request is pending it sleeps briefly,
     * so that the kill or restart takes effect mid-stage.
     */
    boolean hasNextRecord() throws InterruptedException {
        if (isRequestPending()) {
            Thread.sleep(10);
        }
        return produced < STAGES[stage].end();
    }

    /** Returns the number of the next record to produce. */
    int nextRecord() {
        return produced++;
    }

    /** Returns the key of a record. Several records share each key. */
    static String key(int number) {
        return "key-" + number % KEYS;
    }

    /** Validates and tracks a consumed record. */
    void onRecord(int partition, long offset, String key, String value) {
        int number = Integer.parseInt(value);
        Position position = new Position(partition, offset);
        require(number >= 0 && number < produced && key(number).equals(key), "record " + key + ": " + value + " was never produced");
        Position previous = positions.putIfAbsent(number, position);
        if (previous == null) {
            int last = lastByKey.getOrDefault(key, -1);
            require(number > last, "record " + number + " is out of order: it follows " + last + " with the same key");
            lastByKey.put(key, number);
            quietUntil = System.nanoTime() + Duration.ofMillis(500).toNanos();
        } else {
            require(previous.equals(position), "record " + number + " is duplicated at " + previous + " and " + position);
            // After a failover or rebalance, a group may reread records that it had not committed.
            reread++;
        }
    }

    /** Returns true until all records have arrived, and for 0.5 s more to catch unexpected ones. */
    boolean shouldPoll() {
        int missing = produced - positions.size();
        require(System.nanoTime() - startedAt < TIMEOUT.toNanos(), "timed out with " + missing + " of " + produced + " records missing");
        return missing > 0 || System.nanoTime() < quietUntil;
    }

    /** Checks the committed offsets against the consumed records, and returns a summary. */
    String verifyOffsets(Map<Integer, Long> committed) {
        Map<Integer, Long> endOffsets = new HashMap<>();
        for (Position position : positions.values()) {
            endOffsets.merge(position.partition(), position.offset() + 1, Math::max);
        }
        long sum = endOffsets.values().stream().mapToLong(Long::longValue).sum();
        require(sum == RECORDS, "the end offsets " + endOffsets + " do not add up to " + RECORDS);
        require(committed.equals(endOffsets), "consumed up to " + endOffsets + ", but committed " + committed);
        return RECORDS + " records, " + reread + " reread";
    }

    private boolean isRequestPending() {
        return killFile != null && Files.exists(killFile);
    }

    private static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalStateException(message);
        }
    }
}
