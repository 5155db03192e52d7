package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	altair "altair/clients/go"
)

// command is an item of a line of the standard input. The suite's README describes the fields.
type command struct {
	ID, Size, Callers int
	Jobs              int64
	Cancel            bool
	Topic, Key        string
	Partition         *int32
	Headers           map[string]string
	DelayMs           time.Duration `json:"delay_ms"`
	IdempotencyKey    string        `json:"idempotency_key"`
}

func runCommands(client *altair.Client, topic string) error {
	cancels := map[int]context.CancelFunc{}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var commands []command
		if err := input.Decode(&commands); err != nil {
			return err
		}
		for _, c := range commands {
			c.Topic = cmp.Or(c.Topic, topic)
			switch {
			case c.Cancel:
				cancels[c.ID]()
			case c.Jobs > 0:
				go func() { c.report(altair.Receipt{}, c.addJobs(client)) }()
			default:
				var ctx context.Context
				ctx, cancels[c.ID] = context.WithCancel(context.Background())
				go func() { c.report(c.produce(ctx, client)) }()
			}
		}
	}
	return nil
}

func (c command) produce(ctx context.Context, client *altair.Client) (altair.Receipt, error) {
	message := altair.Message{Topic: c.Topic, Value: fmt.Append(nil, c.ID)}
	message.Value = append(message.Value, bytes.Repeat([]byte(" "), max(0, c.Size-len(message.Value)))...)
	if c.Key != "" {
		message.Key = []byte(c.Key)
	}
	for key, value := range c.Headers {
		message.Headers = append(message.Headers, altair.Header{Key: key, Value: []byte(value)})
	}
	options := []altair.ProduceOption{altair.WithDelay(c.DelayMs * time.Millisecond)}
	if c.Partition != nil {
		options = append(options, altair.WithPartition(*c.Partition))
	}
	if c.IdempotencyKey != "" {
		options = append(options, altair.WithIdempotencyKey(c.IdempotencyKey))
	}
	return client.Produce(ctx, message, options...)
}

func (c command) addJobs(client *altair.Client) (err error) {
	var next atomic.Int64
	add := func(caller int) (err error) {
		for job := next.Add(1) - 1; job < c.Jobs && err == nil; job = next.Add(1) - 1 {
			call := command{ID: int(job), Topic: c.Topic}
			if job%10 != 0 {
				call.Key = fmt.Sprint(caller)
			}
			_, err = call.produce(context.Background(), client)
		}
		return err
	}
	results := make(chan error)
	for caller := range c.Callers {
		go func() { results <- add(caller) }()
	}
	for range c.Callers {
		err = cmp.Or(err, <-results)
	}
	return err
}

func (c command) report(receipt altair.Receipt, err error) {
	result := map[string]any{"id": c.ID}
	var failure *altair.Error
	switch {
	case errors.Is(err, context.Canceled):
		result["error"] = "cancelled"
	case errors.As(err, &failure):
		result["error"], result["definite"] = cmp.Or(string(failure.Code), failure.Error()), failure.Definite
	case err != nil:
		result["error"] = err.Error()
	default:
		result["partition"], result["offset"] = receipt.Partition, receipt.Offset
		result["duplicate"], result["schedule_id"] = receipt.Duplicate, receipt.ScheduleID
	}
	line, _ := json.Marshal(result) // Every value is a number, a string or a Boolean.
	fmt.Printf("result %s\n", line)
}
