// Command lineconsumer is the franz-go consumer that received_records.py and subscription_forms.py drive.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	reset := kgo.NewOffset().AtEnd()
	if os.Args[3] == "earliest" {
		reset = kgo.NewOffset().AtStart()
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ConsumerGroup(os.Args[2]),
		kgo.ConsumeResetOffset(reset),
		kgo.ConsumeTopics(os.Args[4:]...),
		kgo.DisableAutoCommit(),
		kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.MetadataMaxAge(time.Second),
	}
	if strings.HasPrefix(os.Args[4], "^") {
		options = append(options, kgo.ConsumeRegex())
	}
	if os.Getenv("GROUP_PROTOCOL") == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	if os.Getenv("CLIENT_REGEX") == "1" {
		// A broker cannot exclude topics, so the client evaluates the expression.
		options = append(options, kgo.ConsumeExcludeTopics("^excluded$"))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	for running.Err() == nil {
		fetches := client.PollFetches(running)
		fetches.EachError(func(topic string, _ int32, err error) {
			// franz-go leaves it to the application to follow a recreated topic.
			if errors.Is(err, kerr.UnknownTopicID) {
				client.PurgeTopicsFromConsuming(topic)
				client.AddConsumeTopics(topic)
			}
		})
		if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
			log.Print(err)
		}
		fetches.EachRecord(func(record *kgo.Record) { fmt.Printf("%s\n", record.Value) })
	}
}
