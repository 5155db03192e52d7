// Package scenario is what every client plays, and what must be true at its end.
//
// A thousand numbered records go to a topic and come back through a group. With a kill file the program asks for a broker's death
// after half of them, and for its return after three quarters: it writes `kill` or `start` into that file and goes on; whoever does
// it removes the file.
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

// Partitions of the topic.
const Partitions = 4

const (
	records = 1000
	keys    = 50
	// A client may need its session timeout, 45 s, and some of its back-offs.
	patience = 120 * time.Second
)

// stages are the numbers to write in one go, and what is to happen to a broker meanwhile.
var stages = []struct {
	end  int
	wish string
}{{500, ""}, {750, "kill"}, {records, "start"}}

type place struct {
	partition int32
	offset    int64
}

// Story tells which records to write, and keeps account of those that were read. One goroutine at a time may use it.
type Story struct {
	Brokers      []string
	Topic, Group string

	killFile string
	deadline time.Time
	stage    int
	written  int
	places   map[int]place
	newest   map[string]int
	calm     time.Time
	again    int
}

// Tell plays a client's story as a program.
func Tell(play func(*Story) error) {
	if len(os.Args) < 3 {
		fmt.Fprintf(os.Stderr, "usage: %s BOOTSTRAP TOPIC [--kill-file FILE]\n", os.Args[0])
		os.Exit(2)
	}
	options := flag.NewFlagSet(os.Args[0], flag.ExitOnError)
	killFile := options.String("kill-file", "", "where to ask for a broker's death and return")
	_ = options.Parse(os.Args[3:]) // It ends the program at an error.
	story := &Story{
		Brokers:  strings.Split(os.Args[1], ","),
		Topic:    os.Args[2],
		Group:    os.Args[2] + "-readers",
		killFile: *killFile,
		deadline: time.Now().Add(patience),
		stage:    -1,
		places:   map[int]place{},
		newest:   map[string]int{},
	}
	if err := play(story); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Printf("%d records, %d read again\n", records, story.again)
}

// Next begins the next stage, if there is one, when the last wish has been fulfilled.
func (s *Story) Next() (bool, error) {
	for s.asks() {
		if time.Now().After(s.deadline) {
			return false, fmt.Errorf("nobody did what %s says", s.killFile)
		}
		time.Sleep(50 * time.Millisecond)
	}
	s.stage++
	if s.stage == len(stages) {
		return false, nil
	}
	if wish := stages[s.stage].wish; wish != "" && s.killFile != "" {
		if err := os.WriteFile(s.killFile+".draft", []byte(wish), 0o600); err != nil {
			return false, err
		}
		return true, os.Rename(s.killFile+".draft", s.killFile)
	}
	return true, nil
}

// Write gives the next record of this stage. It waits a little where a broker is to die or return between two of them.
func (s *Story) Write() (key, value string, ok bool) {
	if s.written == stages[s.stage].end {
		return "", "", false
	}
	if s.asks() {
		time.Sleep(10 * time.Millisecond)
	}
	number := s.written
	s.written++
	return keyOf(number), strconv.Itoa(number), true
}

// Saw notes a record that was read.
func (s *Story) Saw(partition int32, offset int64, key, value []byte) error {
	number, err := strconv.Atoi(string(value))
	if err != nil || number < 0 || number >= s.written || string(key) != keyOf(number) {
		return fmt.Errorf("nobody wrote %q: %q", key, value)
	}
	here := place{partition, offset}
	before, again := s.places[number]
	newest, known := s.newest[string(key)]
	switch {
	case again && before != here:
		return fmt.Errorf("record %d stands at %v and at %v", number, before, here)
	// A group may read again what it had not committed, after a change in the cluster.
	case again:
		s.again++
	case known && number < newest:
		return fmt.Errorf("record %d comes after %d of the same key", number, newest)
	default:
		s.places[number] = here
		s.newest[string(key)] = number
		s.calm = time.Now().Add(500 * time.Millisecond)
	}
	return nil
}

// Forgive takes an error of a client that leaves it to its user to try again, as long as there is time and a broker is being killed.
func (s *Story) Forgive(err error) error {
	if s.killFile == "" || time.Now().After(s.deadline) {
		return err
	}
	return nil
}

// Reading tells whether to go on: until all that was written has come, and then half a second for more.
func (s *Story) Reading() (bool, error) {
	missing := s.written - len(s.places)
	if time.Now().After(s.deadline) {
		return false, fmt.Errorf("%d of %d records have not come", missing, s.written)
	}
	return missing > 0 || time.Now().Before(s.calm), nil
}

// Finish compares the group's offsets by partition with what was read.
func (s *Story) Finish(committed map[int32]int64) error {
	ends, sum := map[int32]int64{}, int64(0)
	for _, place := range s.places {
		ends[place.partition] = max(ends[place.partition], place.offset+1)
	}
	for _, end := range ends {
		sum += end
	}
	if sum != records {
		return fmt.Errorf("%d records take the offsets up to %v", records, ends)
	}
	if !maps.Equal(committed, ends) {
		return fmt.Errorf("read up to %v, but committed %v", ends, committed)
	}
	return nil
}

func (s *Story) asks() bool {
	if s.killFile == "" {
		return false
	}
	_, err := os.Stat(s.killFile)
	return err == nil
}

// keyOf gives the key of a record: some have the same.
func keyOf(number int) string {
	return "key-" + strconv.Itoa(number%keys)
}
