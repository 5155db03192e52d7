// Command sarama runs the produce and consume scenario with sarama.
package main

import (
	"context"
	"time"

	"github.com/IBM/sarama"

	"altair/kafka-clients/scenario"
)

func main() {
	scenario.Main(run)
}

func run(s *scenario.Scenario) error {
	config := sarama.NewConfig()
	config.Version = sarama.V4_0_0_0
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Compression = sarama.CompressionGZIP
	config.Producer.Retry.Max = 100
	config.Net.MaxOpenRequests = 1 // sarama requires this for idempotence.
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false

	admin, err := sarama.NewClusterAdmin(s.Brokers, config)
	if err != nil {
		return err
	}
	defer admin.Close()
	if err := admin.CreateTopic(s.Topic, &sarama.TopicDetail{NumPartitions: scenario.Partitions, ReplicationFactor: -1}, false); err != nil {
		return err
	}
	if err := produceWithDefaults(s); err != nil {
		return err
	}
	producer, err := sarama.NewAsyncProducer(s.Brokers, config)
	if err != nil {
		return err
	}
	defer producer.AsyncClose()
	group, err := sarama.NewConsumerGroup(s.Brokers, s.Group, config)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	messages := make(chan message)
	consumerDone := make(chan error, 1)
	go func() { consumerDone <- runConsumer(ctx, s, group, messages) }()
	defer cancel()

	for {
		if more, err := s.NextStage(); err != nil {
			return err
		} else if !more {
			break
		}
		if err := produceStage(s, producer); err != nil {
			return err
		}
		if err := consumeStage(s, messages, consumerDone); err != nil {
			return err
		}
	}
	offsets, err := admin.ListConsumerGroupOffsets(s.Group, nil)
	if err != nil {
		return err
	}
	committed := map[int32]int64{}
	for partition, block := range offsets.Blocks[s.Topic] {
		committed[partition] = block.Offset
	}
	return s.VerifyOffsets(committed)
}

// produceWithDefaults produces one record with the default settings of the client.
func produceWithDefaults(s *scenario.Scenario) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	producer, err := sarama.NewSyncProducer(s.Brokers, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: s.Topic + "-plain", Value: sarama.StringEncoder("default settings")})
	return err
}

// produceStage produces the records of the current stage and waits until they are acknowledged.
func produceStage(s *scenario.Scenario, producer sarama.AsyncProducer) error {
	inFlight := 0
	for {
		key, value, ok := s.NextRecord()
		if !ok {
			break
		}
		record := &sarama.ProducerMessage{Topic: s.Topic, Key: sarama.StringEncoder(key), Value: sarama.StringEncoder(value)}
		for sent := false; !sent; {
			select {
			case producer.Input() <- record:
				sent = true
				inFlight++
			case <-producer.Successes():
				inFlight--
			case err := <-producer.Errors():
				return err
			}
		}
	}
	for ; inFlight > 0; inFlight-- {
		select {
		case <-producer.Successes():
		case err := <-producer.Errors():
			return err
		}
	}
	return nil
}

// message is a consumed record together with its group session, which is needed to commit it.
type message struct {
	session sarama.ConsumerGroupSession
	record  *sarama.ConsumerMessage
}

// consumeStage consumes all records produced so far and commits their offsets.
func consumeStage(s *scenario.Scenario, messages <-chan message, consumerDone <-chan error) error {
	var session sarama.ConsumerGroupSession
	for {
		if more, err := s.ShouldPoll(); err != nil {
			return err
		} else if !more {
			session.Commit()
			return nil
		}
		select {
		case message := <-messages:
			record := message.record
			if err := s.OnRecord(record.Partition, record.Offset, record.Key, record.Value); err != nil {
				return err
			}
			session = message.session
			session.MarkMessage(record, "")
		case err := <-consumerDone:
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// runConsumer stays in the group, across any number of sessions, until ctx is cancelled.
func runConsumer(ctx context.Context, s *scenario.Scenario, group sarama.ConsumerGroup, messages chan<- message) error {
	for ctx.Err() == nil {
		// Consume fails when the coordinator dies, and leaves the retry to the application.
		if err := s.IgnoreIfRetriable(group.Consume(ctx, []string{s.Topic}, handler(messages))); err != nil {
			return err
		}
	}
	return group.Close()
}

// handler forwards the records of each claimed partition to a channel.
type handler chan<- message

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		select {
		case h <- message{session, record}:
		case <-session.Context().Done():
			return nil
		}
	}
	return nil
}
