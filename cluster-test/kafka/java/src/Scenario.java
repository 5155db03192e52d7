import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * The story that every client plays, and what must be true at its end.
 *
 * <p>A thousand numbered records go to a topic and come back through a group. With a kill file the program asks for a broker's death
 * after half of them, and for its return after three quarters: it writes {@code kill} or {@code start} into that file and goes on;
 * whoever does it removes the file.
 */
final class Scenario {
    static final int PARTITIONS = 4;
    private static final int RECORDS = 1000;
    private static final int KEYS = 50;

    /** A client may need its session timeout, 45 s, and some of its back-offs. */
    private static final Duration PATIENCE = Duration.ofSeconds(120);

    /** Where a record stands. */
    private record Place(int partition, long offset) {}

    /** Numbers to write in one go, and what is to happen to a broker meanwhile. */
    private record Stage(int end, String wish) {}

    private static final Stage[] STAGES = {new Stage(500, ""), new Stage(750, "kill"), new Stage(RECORDS, "start")};

    private final Path killFile;
    private final long began = System.nanoTime();
    private final Map<Integer, Place> places = new HashMap<>();
    private final Map<String, Integer> newest = new HashMap<>();
    private int stage = -1;
    private int written;
    private int again;
    private long calm;

    /** Takes the kill file, or null. */
    Scenario(Path killFile) {
        this.killFile = killFile;
    }

    /** Begins the next stage, if there is one, when the last wish has been fulfilled. */
    boolean next() throws IOException, InterruptedException {
        while (isAsking()) {
            require(System.nanoTime() - began < PATIENCE.toNanos(), "nobody did what " + killFile + " says");
            Thread.sleep(50);
        }
        stage++;
        if (stage < STAGES.length && killFile != null && !STAGES[stage].wish().isEmpty()) {
            Path draft = Path.of(killFile + ".draft");
            Files.writeString(draft, STAGES[stage].wish());
            Files.move(draft, killFile, StandardCopyOption.ATOMIC_MOVE);
        }
        return stage < STAGES.length;
    }

    /** Whether this stage has another record to write. Waits a little where a broker is to die or return between two of them. */
    boolean writing() throws InterruptedException {
        if (isAsking()) {
            Thread.sleep(10);
        }
        return written < STAGES[stage].end();
    }

    /** Number of the record to write now. */
    int write() {
        return written++;
    }

    /** Key of a record: some have the same. */
    static String key(int number) {
        return "key-" + number % KEYS;
    }

    /** Notes a record that was read. */
    void saw(int partition, long offset, String key, String value) {
        int number = Integer.parseInt(value);
        Place place = new Place(partition, offset);
        require(number >= 0 && number < written && key(number).equals(key), "nobody wrote " + key + ": " + value);
        Place before = places.putIfAbsent(number, place);
        if (before == null) {
            int newer = newest.getOrDefault(key, -1);
            require(number > newer, "record " + number + " comes after " + newer + " of the same key");
            newest.put(key, number);
            calm = System.nanoTime() + Duration.ofMillis(500).toNanos();
        } else {
            require(before.equals(place), "record " + number + " stands at " + before + " and at " + place);
            // A group may read again what it had not committed, after a change in the cluster.
            again++;
        }
    }

    /** Whether to go on reading: until all that was written has come, and then half a second for more. */
    boolean reading() {
        int missing = written - places.size();
        require(System.nanoTime() - began < PATIENCE.toNanos(), missing + " of " + written + " records have not come");
        return missing > 0 || System.nanoTime() < calm;
    }

    /** Compares the group's offsets by partition with what was read, and says how it went. */
    String finish(Map<Integer, Long> committed) {
        Map<Integer, Long> ends = new HashMap<>();
        for (Place place : places.values()) {
            ends.merge(place.partition(), place.offset() + 1, Math::max);
        }
        long sum = ends.values().stream().mapToLong(Long::longValue).sum();
        require(sum == RECORDS, RECORDS + " records take the offsets up to " + ends);
        require(committed.equals(ends), "read up to " + ends + ", but committed " + committed);
        return RECORDS + " records, " + again + " read again";
    }

    private boolean isAsking() {
        return killFile != null && Files.exists(killFile);
    }

    private static void require(boolean holds, String otherwise) {
        if (!holds) {
            throw new IllegalStateException(otherwise);
        }
    }
}
