// Command load writes records to three Kafka-protocol brokers on loopback, and measures throughput and latency.
// It uses far less CPU time than kcat or the Java client, so it leaves most of a small machine to the brokers.
//
//	load -brokers 127.0.0.1:9092 -partitions 96 -producers 50 -rate 2000 -consume
//
// It prints the line "measuring" when the warm-up ends, and a line of JSON when the measurement ends, so that
// the caller can sample the brokers at both times. It then checks the record counts. The result is valid only
// if the exit code is 0.
//
// With -cutoff, which is for clusters with a faulty broker, it first prints "started" when the warm-up begins,
// and does not check the record counts.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// stallTimeout limits how much longer than planned the command runs. The client library retries forever.
const stallTimeout = 90 * time.Second

var (
	brokers    = flag.String("brokers", "", "comma-separated bootstrap servers (required)")
	topic      = flag.String("topic", "load", "topic to write to; it must have no other producer")
	partitions = flag.Int("partitions", 12, "partitions of the topic, which is created if it does not exist")
	settings   = flag.String("settings", "", "comma-separated name=value settings of a new topic")
	producers  = flag.Int("producers", 1, "clients, each with its own connections and producer ID")
	rate       = flag.Int("rate", 0, "records per second in total; 0 sends as fast as possible")
	inFlight   = flag.Int("in-flight", 0, "if positive, the most records that all producers together have unacknowledged")
	size       = flag.Int("size", 1024, "bytes per value")
	linger     = flag.Duration("linger", 0, "time to wait for a batch to fill")
	warmup     = flag.Duration("warmup", time.Second, "time to write before the measurement")
	duration   = flag.Duration("for", 5*time.Second, "time to measure")
	consume    = flag.Bool("consume", false, "also consume the records, and report end-to-end latency")
	backlog    = flag.String("drain", "", "measure while a consumer reads all of this topic, and ignore -for")
	cutoff     = flag.Duration("cutoff", 0, "if positive, the longest wait for outstanding records after the measurement")
	retention  = flag.Bool("expect-deletion", false, "fail unless retention deletes records during the load")
)

// report describes the measured period. With -consume, a record is complete when the consumer receives it,
// and otherwise when it is acknowledged.
type report struct {
	Records      int64   `json:"records"`
	Seconds      float64 `json:"seconds"`
	P50          float64 `json:"p50_ms"`
	P99          float64 `json:"p99_ms"`
	DrainedBytes int64   `json:"drained_bytes"`
	// Incomplete counts the records that were outstanding at the cutoff. If any were, the latencies are lower bounds.
	Incomplete int `json:"incomplete"`
}

func main() {
	flag.Parse()
	if *brokers == "" || *producers < 1 || *rate < 0 || *size < timestampBytes || *size > maxValueBytes {
		log.Fatalf("set -brokers, -producers of at least 1, -rate of at least 0, and -size from %d to %d",
			timestampBytes, maxValueBytes)
	}
	if *cutoff > 0 && *rate == 0 {
		log.Fatal("-cutoff requires -rate")
	}
	time.AfterFunc(*warmup+*duration+*cutoff+stallTimeout, func() {
		log.Fatal("the load did not finish in time; a broker may be down, or the disk may be full")
	})
	admin := kadm.NewClient(connect())
	createTopic(admin)
	before := listOffsets(admin, *topic)

	load := startWorkload(before.end)
	if *cutoff > 0 {
		fmt.Println("started")
	}
	time.Sleep(time.Until(load.measureFrom))
	fmt.Println("measuring")
	if *cutoff > 0 {
		check("printing the report", json.NewEncoder(os.Stdout).Encode(load.measureWithCutoff()))
		return
	}
	var drainedBytes int64
	if *backlog == "" {
		time.Sleep(*duration)
	} else {
		drainedBytes = drain(listOffsets(admin, *backlog))
	}
	result := load.finish()
	result.DrainedBytes = drainedBytes
	check("printing the report", json.NewEncoder(os.Stdout).Encode(result))

	after := listOffsets(admin, *topic)
	expectCount("stored", sum(after.end)-sum(before.end), load.sent.Load())
	if *retention && sum(after.start) == sum(before.start) {
		log.Fatal("retention deleted no records")
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	// By default, the client waits for seconds before it looks for the leaders of a new topic again.
	options = append(options, kgo.SeedBrokers(strings.Split(*brokers, ",")...), kgo.MetadataMinAge(retryBackoff))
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
