// Package scenario contains the produce and consume scenario that every Go client runs, and its checks.
//
// The client produces 1,000 numbered records to a topic and consumes them in a consumer group. With a kill
// file, it requests a broker kill after half of the records, and a restart after three quarters. To make a
// request, it writes `kill` or `start` to the file and continues. The test runner carries out the request and
// then deletes the file.
package scenario

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"time"
)

// Partitions is the partition count of the topic.
const Partitions = 4

const (
	records = 1000
	keys    = 50
	// timeout allows for the client's 45 s session timeout plus several retry backoffs.
	timeout = 120 * time.Second
)

// stages lists the record number at which each stage ends, and the broker action requested at its start.
var stages = []struct {
	end    int
	action string
}{{500, ""}, {750, "kill"}, {records, "start"}}

type position struct {
	partition int32
	offset    int64
}

// Scenario decides which records to produce, and validates the records that are consumed. It is not safe for
// concurrent use.
type Scenario struct {
	Brokers      []string
	Topic, Group string

	killFile   string
	deadline   time.Time
	stage      int
	produced   int
	positions  map[int]position
	lastByKey  map[string]int
	quietUntil time.Time
	reread     int
}

// Main parses the command line, runs a client and reports its result.
func Main(run func(*Scenario) error) {
	if len(os.Args) < 3 {
		fmt.Fprintf(os.Stderr, "usage: %s BOOTSTRAP TOPIC [--kill-file FILE]\n", os.Args[0])
		os.Exit(2)
	}
	options := flag.NewFlagSet(os.Args[0], flag.ExitOnError)
	killFile := options.String("kill-file", "", "file for requesting a broker kill or restart")
	_ = options.Parse(os.Args[3:]) // ExitOnError exits instead of returning an error.
	scenario := &Scenario{
		Brokers:   strings.Split(os.Args[1], ","),
		Topic:     os.Args[2],
		Group:     os.Args[2] + "-readers",
		killFile:  *killFile,
		deadline:  time.Now().Add(timeout),
		stage:     -1,
		positions: map[int]position{},
		lastByKey: map[string]int{},
	}
	if err := run(scenario); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Printf("%d records, %d reread\n", records, scenario.reread)
}

// NextStage waits for the pending request, then starts the next stage. It returns false after the last one.
func (s *Scenario) NextStage() (bool, error) {
	for s.isRequestPending() {
		if time.Now().After(s.deadline) {
			return false, fmt.Errorf("timed out waiting for the request in %s", s.killFile)
		}
		time.Sleep(50 * time.Millisecond)
	}
	s.stage++
	if s.stage == len(stages) {
		return false, nil
	}
	if action := stages[s.stage].action; action != "" && s.killFile != "" {
		if err := os.WriteFile(s.killFile+".tmp", []byte(action), 0o600); err != nil {
			return false, err
		}
		return true, os.Rename(s.killFile+".tmp", s.killFile)
	}
	return true, nil
}

// NextRecord returns the next record of the stage. While a request is pending it sleeps briefly, so that the
// kill or restart takes effect mid-stage.
func (s *Scenario) NextRecord() (key, value string, ok bool) {
	if s.produced == stages[s.stage].end {
		return "", "", false
	}
	if s.isRequestPending() {
		time.Sleep(10 * time.Millisecond)
	}
	number := s.produced
	s.produced++
	return keyOf(number), strconv.Itoa(number), true
}

// OnRecord validates and tracks a consumed record.
func (s *Scenario) OnRecord(partition int32, offset int64, key, value []byte) error {
	number, err := strconv.Atoi(string(value))
	if err != nil || number < 0 || number >= s.produced || string(key) != keyOf(number) {
		return fmt.Errorf("record %q: %q was never produced", key, value)
	}
	current := position{partition, offset}
	previous, seen := s.positions[number]
	last, known := s.lastByKey[string(key)]
	switch {
	case seen && previous != current:
		return fmt.Errorf("record %d is duplicated at %v and %v", number, previous, current)
	// After a failover or rebalance, a group may reread records that it had not committed.
	case seen:
		s.reread++
	case known && number < last:
		return fmt.Errorf("record %d is out of order: it follows %d with the same key", number, last)
	default:
		s.positions[number] = current
		s.lastByKey[string(key)] = number
		s.quietUntil = time.Now().Add(500 * time.Millisecond)
	}
	return nil
}

// IgnoreIfRetriable handles an error from a client that leaves retries to the application. It returns nil if
// the test kills brokers and the deadline has not passed.
func (s *Scenario) IgnoreIfRetriable(err error) error {
	if s.killFile == "" || time.Now().After(s.deadline) {
		return err
	}
	return nil
}

// ShouldPoll returns true until all records have arrived, and for 0.5 s more to catch unexpected ones.
func (s *Scenario) ShouldPoll() (bool, error) {
	missing := s.produced - len(s.positions)
	if time.Now().After(s.deadline) {
		return false, fmt.Errorf("timed out with %d of %d records missing", missing, s.produced)
	}
	return missing > 0 || time.Now().Before(s.quietUntil), nil
}

// VerifyOffsets checks the committed offsets against the consumed records.
func (s *Scenario) VerifyOffsets(committed map[int32]int64) error {
	endOffsets, sum := map[int32]int64{}, int64(0)
	for _, position := range s.positions {
		endOffsets[position.partition] = max(endOffsets[position.partition], position.offset+1)
	}
	for _, end := range endOffsets {
		sum += end
	}
	if sum != records {
		return fmt.Errorf("the end offsets %v do not add up to %d", endOffsets, records)
	}
	if !maps.Equal(committed, endOffsets) {
		return fmt.Errorf("consumed up to %v, but committed %v", endOffsets, committed)
	}
	return nil
}

func (s *Scenario) isRequestPending() bool {
	if s.killFile == "" {
		return false
	}
	_, err := os.Stat(s.killFile)
	return err == nil
}

// keyOf returns the key of a record. Several records share each key.
func keyOf(number int) string {
	return "key-" + strconv.Itoa(number%keys)
}
