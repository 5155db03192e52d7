package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func startFranz(running context.Context, c *client) sendFunc {
	logPrefix := func() string { return time.Now().Format("15:04:05.000 ") + c.name + " " }
	options := []kgo.Opt{
		kgo.SeedBrokers(c.addresses...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, logPrefix)),
		// The default partitioner ignores the partition of a record.
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	if config := loadTLS(); config != nil {
		options = append(options, kgo.DialTLSConfig(config), kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
	}
	if c.role == "group" {
		options = append(options, kgo.ConsumerGroup(c.name), kgo.ConsumeTopics(c.topic))
	}
	kafka, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	context.AfterFunc(running, kafka.Close)
	go func() {
		for c.role == "group" && running.Err() == nil {
			fetches := kafka.PollFetches(running)
			fetches.EachError(func(_ string, _ int32, err error) { c.reportError(err) })
			fetches.EachRecord(func(record *kgo.Record) { c.reportOutcome(string(record.Value), nil) })
		}
	}()
	return func(partition int32, value string) {
		record := &kgo.Record{Topic: c.topic, Partition: partition, Value: []byte(value)}
		kafka.TryProduce(running, record, func(_ *kgo.Record, err error) { c.reportOutcome(value, err) })
	}
}
