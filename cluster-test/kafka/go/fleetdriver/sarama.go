package main

import (
	"context"
	"log"
	"time"

	"github.com/IBM/sarama"
)

const (
	// Sarama leaves it to the application to connect and to join a group again.
	saramaRetryDelay = 500 * time.Millisecond
	saramaBacklog    = 10_000
)

func startSarama(running context.Context, c *client) sendFunc {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Consumer.Return.Errors = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	// The default partitioner ignores the partition of a record.
	config.Producer.Partitioner = sarama.NewManualPartitioner
	if tls := loadTLS(); tls != nil {
		config.Net.TLS.Enable, config.Net.TLS.Config = true, tls
		config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, user, password
	}
	backlog := make(chan *sarama.ProducerMessage, saramaBacklog)
	go func() {
		for ; running.Err() == nil; time.Sleep(saramaRetryDelay) {
			var err error
			if c.role == "group" {
				err = consumeWithSarama(running, c, config)
			} else {
				err = produceWithSarama(running, c, config, backlog)
			}
			if err != nil {
				c.reportError(err)
			}
		}
	}()
	return func(partition int32, value string) {
		select {
		case backlog <- &sarama.ProducerMessage{Topic: c.topic, Partition: partition, Value: sarama.StringEncoder(value), Metadata: value}:
		default:
			log.Fatal(c.name, " accepts no records")
		}
	}
}

func produceWithSarama(running context.Context, c *client, config *sarama.Config, backlog <-chan *sarama.ProducerMessage) error {
	producer, err := sarama.NewAsyncProducer(c.addresses, config)
	if err != nil {
		return err
	}
	defer producer.AsyncClose()
	go func() {
		for message := range producer.Successes() {
			c.reportOutcome(message.Metadata.(string), nil)
		}
	}()
	go func() {
		for failure := range producer.Errors() {
			c.reportOutcome(failure.Msg.Metadata.(string), failure.Err)
		}
	}()
	for {
		select {
		case message := <-backlog:
			producer.Input() <- message
		case <-running.Done():
			return nil
		}
	}
}

func consumeWithSarama(running context.Context, c *client, config *sarama.Config) error {
	group, err := sarama.NewConsumerGroup(c.addresses, c.name, config)
	if err != nil {
		return err
	}
	defer group.Close()
	go func() {
		for err := range group.Errors() {
			c.reportError(err)
		}
	}()
	for running.Err() == nil && err == nil {
		err = group.Consume(running, []string{c.topic}, saramaHandler{c})
	}
	return err
}

type saramaHandler struct{ *client }

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		h.reportOutcome(string(message.Value), nil)
		session.MarkMessage(message, "")
	}
	return nil
}
