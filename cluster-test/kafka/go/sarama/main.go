// Command sarama writes and reads with sarama.
package main

import (
	"context"
	"time"

	"github.com/IBM/sarama"

	"altair/kafka-clients/scenario"
)

func main() {
	scenario.Tell(play)
}

func play(s *scenario.Story) error {
	config := sarama.NewConfig()
	config.Version = sarama.V4_0_0_0
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Compression = sarama.CompressionGZIP
	config.Producer.Retry.Max = 100
	config.Net.MaxOpenRequests = 1 // It wants this for idempotence.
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
	if err := writePlainly(s); err != nil {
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
	ended := make(chan error, 1)
	go func() { ended <- consume(ctx, s, group, messages) }()
	defer cancel()

	for {
		if more, err := s.Next(); err != nil {
			return err
		} else if !more {
			break
		}
		if err := write(s, producer); err != nil {
			return err
		}
		if err := read(s, messages, ended); err != nil {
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
	return s.Finish(committed)
}

// writePlainly sends a record with the settings that the client comes with.
func writePlainly(s *scenario.Story) error {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	producer, err := sarama.NewSyncProducer(s.Brokers, config)
	if err != nil {
		return err
	}
	defer producer.Close()
	_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: s.Topic + "-plain", Value: sarama.StringEncoder("as the client comes")})
	return err
}

// write sends the records of a stage, and returns when the brokers have them.
func write(s *scenario.Story, producer sarama.AsyncProducer) error {
	waiting := 0
	for {
		key, value, ok := s.Write()
		if !ok {
			break
		}
		record := &sarama.ProducerMessage{Topic: s.Topic, Key: sarama.StringEncoder(key), Value: sarama.StringEncoder(value)}
		for sent := false; !sent; {
			select {
			case producer.Input() <- record:
				sent = true
				waiting++
			case <-producer.Successes():
				waiting--
			case err := <-producer.Errors():
				return err
			}
		}
	}
	for ; waiting > 0; waiting-- {
		select {
		case <-producer.Successes():
		case err := <-producer.Errors():
			return err
		}
	}
	return nil
}

// message is a record and the session of the group in which it came: that one can commit it.
type message struct {
	session sarama.ConsumerGroupSession
	record  *sarama.ConsumerMessage
}

// read takes all that has been written, and commits it.
func read(s *scenario.Story, messages <-chan message, ended <-chan error) error {
	var session sarama.ConsumerGroupSession
	for {
		if more, err := s.Reading(); err != nil {
			return err
		} else if !more {
			session.Commit()
			return nil
		}
		select {
		case message := <-messages:
			record := message.record
			if err := s.Saw(record.Partition, record.Offset, record.Key, record.Value); err != nil {
				return err
			}
			session = message.session
			session.MarkMessage(record, "")
		case err := <-ended:
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// consume takes part in the group until it is told to stop, through any number of sessions.
func consume(ctx context.Context, s *scenario.Story, group sarama.ConsumerGroup, messages chan<- message) error {
	for ctx.Err() == nil {
		// It fails when its coordinator dies, and leaves it to its user to try again.
		if err := s.Forgive(group.Consume(ctx, []string{s.Topic}, handler(messages))); err != nil {
			return err
		}
	}
	return group.Close()
}

// handler passes on what comes from each partition.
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
