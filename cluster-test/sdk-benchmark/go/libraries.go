package main

import (
	"context"
	"strings"
	"time"

	altair "altair/clients/go"
	"github.com/hibiken/asynq"
)

const queue = "jobs"

var job = []byte(`{"text":"` + strings.Repeat("x", 200) + `"}`)

// jobLibrary adds and runs jobs with default settings.
type jobLibrary interface {
	// add waits for the response.
	add(delay time.Duration) error
	// work runs a worker for ever.
	work(concurrency int, handle func()) error
}

type altairJobs struct{ client *altair.Client }

func (a altairJobs) add(delay time.Duration) error {
	var options []altair.ProduceOption
	if delay > 0 {
		options = append(options, altair.WithDelay(delay))
	}
	_, err := a.client.Produce(context.Background(), altair.Message{Topic: queue, Value: job}, options...)
	return err
}

func (a altairJobs) work(concurrency int, handle func()) error {
	options := altair.WorkOptions{Queue: queue, Concurrency: concurrency}
	return a.client.Work(context.Background(), options, func(context.Context, altair.QueueMessage) error {
		handle()
		return nil
	})
}

type asynqJobs struct {
	redis  asynq.RedisClientOpt
	client *asynq.Client
}

func newAsynqJobs(address string) asynqJobs {
	redis := asynq.RedisClientOpt{Addr: address}
	return asynqJobs{redis, asynq.NewClient(redis)}
}

func (a asynqJobs) add(delay time.Duration) error {
	_, err := a.client.Enqueue(asynq.NewTask("job", job), asynq.ProcessIn(delay))
	return err
}

func (a asynqJobs) work(concurrency int, handle func()) error {
	server := asynq.NewServer(a.redis, asynq.Config{Concurrency: concurrency, LogLevel: asynq.WarnLevel})
	return server.Run(asynq.HandlerFunc(func(context.Context, *asynq.Task) error {
		handle()
		return nil
	}))
}
