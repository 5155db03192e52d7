package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	retryBackoff  = 100 * time.Millisecond
	leaderTimeout = time.Minute
)

// offsetRange holds the log start and end offsets of every partition of a topic.
type offsetRange struct{ start, end kadm.ListedOffsets }

func parseSettings() map[string]*string {
	configs := map[string]*string{}
	for setting := range strings.FieldsFuncSeq(*settings, func(r rune) bool { return r == ',' }) {
		name, value, _ := strings.Cut(setting, "=")
		configs[name] = &value
	}
	return configs
}

func createTopic(admin *kadm.Client) {
	configs := map[string]*string{"min.insync.replicas": new(strconv.Itoa(*replicas/2 + 1))}
	maps.Copy(configs, parseSettings())
	// A new Kafka cluster rejects the replication factor until all brokers have registered.
	retry("creating the topic", func() error {
		_, err := admin.CreateTopic(context.Background(), int32(*partitions), int16(*replicas), configs, *topic)
		if errors.Is(err, kerr.InvalidReplicationFactor) {
			return err
		}
		if !errors.Is(err, kerr.TopicAlreadyExists) {
			check("creating the topic", err)
		}
		return nil
	})
}

func configureTopic(admin *kadm.Client) {
	var changes []kadm.AlterConfig
	for name, value := range parseSettings() {
		changes = append(changes, kadm.AlterConfig{Name: name, Value: value})
	}
	responses, err := admin.AlterTopicConfigs(context.Background(), changes, *topic)
	check("configuring the topic", err)
	check("configuring the topic", responses[0].Err)
}

func printSize(admin *kadm.Client) {
	brokers, err := admin.DescribeAllLogDirs(context.Background(), nil)
	check("describing the log directories", err)
	var bytes int64
	for _, directories := range brokers {
		directories.EachPartition(func(replica kadm.DescribedLogDirPartition) {
			if replica.Topic == *topic {
				bytes += replica.Size
			}
		})
	}
	fmt.Println(bytes)
}

func printPartitions(admin *kadm.Client) {
	topics, err := admin.ListTopics(context.Background())
	check("listing the topics", err)
	partitions := []kadm.PartitionDetail{}
	topics.EachPartition(func(partition kadm.PartitionDetail) { partitions = append(partitions, partition) })
	check("printing the partitions", json.NewEncoder(os.Stdout).Encode(partitions))
}

// listOffsets waits until every partition has a leader.
func listOffsets(admin *kadm.Client, name string) (offsets offsetRange) {
	retry("listing the offsets of "+name, func() error {
		start, startErr := admin.ListStartOffsets(context.Background(), name)
		end, endErr := admin.ListEndOffsets(context.Background(), name)
		offsets = offsetRange{start, end}
		return errors.Join(startErr, endErr, start.Error(), end.Error())
	})
	return offsets
}

func retry(action string, attempt func() error) {
	deadline := time.Now().Add(leaderTimeout)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			log.Fatalf("%s: %v", action, err)
		}
		time.Sleep(retryBackoff)
	}
}

func sum(offsets kadm.ListedOffsets) (total int64) {
	offsets.Each(func(offset kadm.ListedOffset) { total += offset.Offset })
	return total
}

// drain reads all records in the range, and returns the size of their values.
func drain(offsets offsetRange) (bytes int64) {
	consumer := newConsumer(offsets.start)
	defer consumer.Close()
	received, expected := int64(0), sum(offsets.end)-sum(offsets.start)
	for received < expected {
		poll(consumer, func(record *kgo.Record) {
			received++
			bytes += int64(len(record.Value))
		})
	}
	expectCount("drained", received, expected)
	return bytes
}

func newConsumer(from kadm.ListedOffsets) *kgo.Client {
	return connect(kgo.ConsumePartitions(from.KOffsets()), kgo.FetchMaxWait(500*time.Millisecond))
}

func poll(consumer *kgo.Client, onRecord func(*kgo.Record)) {
	fetches := consumer.PollFetches(context.Background())
	check("consuming", fetches.Err())
	fetches.EachRecord(onRecord)
}
