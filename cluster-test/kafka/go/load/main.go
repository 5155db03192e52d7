// Command load writes records to Kafka-protocol brokers on loopback, and measures throughput and latency.
// It uses far less CPU time than kcat or the Java client, so it leaves most of a small machine to the brokers.
//
//	load -brokers 127.0.0.1:9092 -partitions 96 -producers 50 -rate 2000 -consumers 1
//
// It prints the line "measuring" when the warm-up ends, and a line of JSON when the measurement ends, so that
// the caller can sample the brokers at both times. It then checks the record counts. The result is valid only
// if the exit code is 0.
//
// With -cutoff, which is for clusters with a faulty broker, it first prints "started" when the warm-up begins,
// and does not check the record counts.
//
// With -operation, which is for restarts and reassignments, the measurement lasts until standard input is closed.
//
// With -only, it performs one step and writes no records. Of those steps, only `read` prints the two lines.
// `configure` applies -settings, `size` prints the bytes of the topic's replicas, and `describe` prints the
// partitions of all topics as JSON.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// stallTimeout limits how much longer than planned the command runs. The client library retries forever.
const stallTimeout = 90 * time.Second

var (
	brokers     = flag.String("brokers", "", "comma-separated bootstrap servers (required)")
	topic       = flag.String("topic", "load", "topic to write to; it must have no other producer")
	partitions  = flag.Int("partitions", 12, "partitions of the topic, which is created if it does not exist")
	settings    = flag.String("settings", "", "comma-separated name=value settings of a new topic")
	producers   = flag.Int("producers", 1, "clients, each with its own connections and producer ID")
	rate        = flag.Int("rate", 0, "records per second in total; 0 sends as fast as possible")
	inFlight    = flag.Int("in-flight", 0, "if positive, the most records that each producer has unacknowledged")
	size        = flag.Int("size", 1024, "bytes per value")
	linger      = flag.Duration("linger", 0, "time to wait for a batch to fill")
	warmup      = flag.Duration("warmup", time.Second, "time to write before the measurement")
	duration    = flag.Duration("for", 5*time.Second, "time to measure")
	total       = flag.Int("records", 0, "if positive, stop after this many records, including the warm-up; -for is then a timeout")
	consumers   = flag.Int("consumers", 0, "consumers that each read every record; with any, latency is end to end")
	replicas    = flag.Int("replicas", 3, "replication factor of a new topic")
	compression = flag.String("compression", "none", "none, gzip, snappy, lz4 or zstd; with a codec, values are JSON text")
	batch       = flag.Int("batch", 1, "records that are sent at once with the same key; -linger keeps them in one batch")
	keys        = flag.Int64("keys", 0, "if positive, the number of distinct keys")
	batchBytes  = flag.Int("batch-bytes", 1_000_012, "maximum size of a batch before compression")
	transaction = flag.Int("transaction", 0, "if positive, commit transactions of this many records, and count those instead of records")
	replay      = flag.Int64("replay", 0, "if positive, fill the topic to this many records, and measure reading it repeatedly")
	backlog     = flag.String("drain", "", "measure while a consumer reads all of this topic, and ignore -for")
	cutoff      = flag.Duration("cutoff", 0, "if positive, the longest wait for outstanding records after the measurement")
	operation   = flag.Bool("operation", false, "measure until standard input ends, at most -for, with the default metadata backoff")
	refresh     = flag.Bool("quick-refresh", false, "with -operation, keep the short metadata backoff of the other loads")
	retention   = flag.Bool("expect-deletion", false, "fail unless retention deletes records during the load")
	only        = flag.String("only", "", "one step: create, configure, delete, read, size or describe; -for is then a timeout")
)

var codecs = map[string]kgo.CompressionCodec{
	"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
	"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
}

// report describes the measured period. With -consumers, a record is complete when they receive it,
// and otherwise when it is acknowledged.
type report struct {
	Records      int64   `json:"records"`
	Seconds      float64 `json:"seconds"`
	P50          float64 `json:"p50_ms"`
	P99          float64 `json:"p99_ms"`
	Max          float64 `json:"max_ms"`
	DrainedBytes int64   `json:"drained_bytes"`
	// BatchBytes is the mean size of the acknowledged batches before compression, including the warm-up.
	BatchBytes int64 `json:"batch_bytes"`
	// Incomplete counts the records that were outstanding at the cutoff. If any were, the latencies are lower bounds.
	Incomplete int `json:"incomplete"`
}

func parseFlags() {
	flag.Parse()
	_, isKnownCodec := codecs[*compression]
	switch {
	case *brokers == "":
		log.Fatal("-brokers is required")
	case min(*producers, *batch, *replicas) < 1 || min(*rate, *consumers, *inFlight, *transaction, *total) < 0:
		log.Fatal("-producers, -batch and -replicas must be positive, and other counts must not be negative")
	case *size < timestampBytes || *size > maxValueBytes:
		log.Fatalf("-size must be from %d to %d", timestampBytes, maxValueBytes)
	case !isKnownCodec:
		log.Fatal("-compression must be none, gzip, snappy, lz4 or zstd")
	case *cutoff > 0 && (*rate == 0 || *consumers > 1):
		log.Fatal("-cutoff requires -rate, and at most one consumer")
	case *inFlight > 0 && *batch > 1:
		log.Fatal("-in-flight cannot be combined with -batch")
	case *transaction > 0 && (max(*rate, *consumers, *inFlight) > 0 || *batch > 1):
		log.Fatal("-transaction cannot be combined with -rate, -consumers, -in-flight or -batch")
	case *total > 0 && (*transaction > 0 || *cutoff > 0 || *operation || *backlog != "" || *total%*batch != 0):
		log.Fatal("-records must be a multiple of -batch, and cannot be combined with -transaction, -cutoff, -operation or -drain")
	case !slices.Contains([]string{"", "create", "configure", "delete", "read", "size", "describe"}, *only):
		log.Fatal("-only must be create, configure, delete, read, size or describe")
	}
}

func main() {
	parseFlags()
	time.AfterFunc(*warmup+*duration+*cutoff+stallTimeout, func() {
		log.Fatal("the load did not finish in time; a broker may be down, or the disk may be full")
	})
	admin := kadm.NewClient(connect())
	switch *only {
	case "delete":
		_, err := admin.DeleteTopic(context.Background(), *topic)
		check("deleting the topic", err)
		return
	case "configure":
		configureTopic(admin)
		return
	case "size":
		printSize(admin)
		return
	case "describe":
		printPartitions(admin)
		return
	case "read":
		printReport(measureRead(listOffsets(admin, *topic)))
		return
	}
	createTopic(admin)
	before := listOffsets(admin, *topic)
	if *only == "create" {
		return
	}
	if *replay > 0 {
		printReport(measureReplay(admin, sum(before.end)))
		return
	}

	load := startWorkload(before.end)
	if *cutoff > 0 {
		fmt.Println("started")
	}
	time.Sleep(time.Until(load.measureFrom))
	fmt.Println("measuring")
	if *cutoff > 0 {
		printReport(load.measureWithCutoff())
		return
	}
	var drainedBytes int64
	switch {
	case *operation:
		_, err := io.Copy(io.Discard, os.Stdin)
		check("reading standard input", err)
		load.stopAt.Store(new(time.Now()))
	case *total > 0:
		// The senders stop by themselves.
	case *backlog == "":
		time.Sleep(*duration)
	default:
		drainedBytes = drain(listOffsets(admin, *backlog))
		load.stopAt.Store(new(time.Now()))
	}
	result := load.finish()
	result.DrainedBytes = drainedBytes
	if *total > 0 {
		expectCount("sent", load.sent.Load(), int64(*total))
	}
	printReport(result)

	after := listOffsets(admin, *topic)
	// Transaction markers also have offsets.
	if stored := sum(after.end) - sum(before.end); *transaction == 0 || stored < load.sent.Load() {
		expectCount("stored", stored, load.sent.Load())
	}
	if *retention && sum(after.start) == sum(before.start) {
		log.Fatal("retention deleted no records")
	}
}

func printReport(result report) {
	check("printing the report", json.NewEncoder(os.Stdout).Encode(result))
}

func connect(options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(strings.Split(*brokers, ",")...))
	if !*operation || *refresh {
		// By default, the client waits for seconds before it looks for the leaders of a new topic again.
		options = append(options, kgo.MetadataMinAge(retryBackoff))
	}
	// Its own source address lets a packet filter tell this client from the brokers.
	dialer := net.Dialer{Timeout: leaderTimeout, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}
	client, err := kgo.NewClient(append(options, kgo.Dialer(dialer.DialContext))...)
	check("creating a client", err)
	return client
}

func check(action string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", action, err)
	}
}

func expectCount(action string, actual, expected int64) {
	if actual != expected {
		log.Fatalf("%s %d records instead of %d", action, actual, expected)
	}
}
