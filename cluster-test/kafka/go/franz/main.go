// Command franz writes and reads with franz-go.
package main

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"altair/kafka-clients/scenario"
)

func main() {
	scenario.Tell(play)
}

func play(s *scenario.Story) error {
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
		if more, err := s.Next(); err != nil {
			return err
		} else if !more {
			break
		}
		if err := write(ctx, s, producer); err != nil {
			return err
		}
		if err := read(ctx, s, consumer); err != nil {
			return err
		}
	}
	offsets, err := admin.FetchOffsets(ctx, s.Group)
	if err != nil {
		return err
	}
	committed := map[int32]int64{}
	offsets.Each(func(offset kadm.OffsetResponse) { committed[offset.Partition] = offset.At })
	return s.Finish(committed)
}

// write sends the records of a stage, and returns when the brokers have them.
func write(ctx context.Context, s *scenario.Story, producer *kgo.Client) error {
	failed := make(chan error, 1)
	for {
		key, value, ok := s.Write()
		if !ok {
			break
		}
		producer.Produce(ctx, &kgo.Record{Key: []byte(key), Value: []byte(value)}, func(_ *kgo.Record, err error) {
			if err != nil {
				select {
				case failed <- err:
				default: // The first error is enough.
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

// read takes all that has been written, and commits it.
func read(ctx context.Context, s *scenario.Story, consumer *kgo.Client) error {
	for {
		if more, err := s.Reading(); err != nil {
			return err
		} else if !more {
			return consumer.CommitUncommittedOffsets(ctx)
		}
		moment, done := context.WithTimeout(ctx, 100*time.Millisecond)
		fetches := consumer.PollFetches(moment)
		done()
		if err := fetches.Err(); err != nil && moment.Err() == nil {
			return err
		}
		for _, record := range fetches.Records() {
			if err := s.Saw(record.Partition, record.Offset, record.Key, record.Value); err != nil {
				return err
			}
		}
	}
}
