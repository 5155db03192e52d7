// Command franz runs the produce and consume scenario with franz-go.
package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"altair/kafka-clients/scenario"
)

func main() {
	scenario.Main(run)
}

func run(s *scenario.Scenario) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	producer, err := kgo.NewClient(
		kgo.SeedBrokers(s.Brokers...), kgo.DefaultProduceTopic(s.Topic), kgo.ProducerBatchCompression(kgo.SnappyCompression()),
	)
	if err != nil {
		return err
	}
	defer producer.Close()
	admin := kadm.NewClient(producer)
	if _, err := admin.CreateTopic(ctx, scenario.Partitions, -1, nil, s.Topic); err != nil {
		return err
	}
	consumer, err := kgo.NewClient(
		kgo.SeedBrokers(s.Brokers...), kgo.ConsumerGroup(s.Group), kgo.ConsumeTopics(s.Topic), kgo.DisableAutoCommit(),
	)
	if err != nil {
		return err
	}
	defer consumer.Close()

	for {
		if more, err := s.NextStage(); err != nil {
			return err
		} else if !more {
			break
		}
		if err := produceStage(ctx, s, producer); err != nil {
			return err
		}
		if err := consumeStage(ctx, s, consumer); err != nil {
			return err
		}
	}
	offsets, err := admin.FetchOffsets(ctx, s.Group)
	if err != nil {
		return err
	}
	committed := map[int32]int64{}
	offsets.Each(func(offset kadm.OffsetResponse) { committed[offset.Partition] = offset.At })
	return s.VerifyOffsets(committed)
}

// produceStage produces the records of the current stage and waits until they are acknowledged.
func produceStage(ctx context.Context, s *scenario.Scenario, producer *kgo.Client) error {
	failed := make(chan error, 1)
	for {
		key, value, ok := s.NextRecord()
		if !ok {
			break
		}
		producer.Produce(ctx, &kgo.Record{Key: []byte(key), Value: []byte(value)}, func(_ *kgo.Record, err error) {
			if err != nil {
				select {
				case failed <- err:
				default: // Keep only the first error.
				}
			}
		})
	}
	if err := producer.Flush(ctx); err != nil {
		return err
	}
	select {
	case err := <-failed:
		return err
	default:
		return nil
	}
}

// consumeStage consumes all records produced so far and commits their offsets.
func consumeStage(ctx context.Context, s *scenario.Scenario, consumer *kgo.Client) error {
	for {
		if more, err := s.ShouldPoll(); err != nil {
			return err
		} else if !more {
			return consumer.CommitUncommittedOffsets(ctx)
		}
		pollCtx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		fetches := consumer.PollFetches(pollCtx)
		cancel()
		if err := fetches.Err(); err != nil && pollCtx.Err() == nil {
			return err
		}
		for _, record := range fetches.Records() {
			if err := s.OnRecord(record.Partition, record.Offset, record.Key, record.Value); err != nil {
				return err
			}
		}
	}
}
