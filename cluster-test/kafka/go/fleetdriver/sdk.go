package main

import (
	"context"
	"log"

	altair "altair/clients/go"
)

func startSDK(running context.Context, c *client) sendFunc {
	sdk, err := altair.NewWithConfig(altair.Config{Addresses: c.addresses, User: user, Password: password, TLS: loadTLS()})
	if err != nil {
		log.Fatal(err)
	}
	handle := func(message altair.Message) error {
		c.reportOutcome(string(message.Value), nil)
		return nil
	}
	go func() {
		defer sdk.Close()
		var err error
		switch c.role {
		case "worker":
			options := altair.WorkOptions{Queue: c.name, OnError: c.reportError}
			err = sdk.Work(running, options, func(_ context.Context, job altair.QueueMessage) error { return handle(job.Message) })
		case "subscription":
			err = sdk.Subscribe(running, altair.Options{Topics: []string{c.topic}, Group: c.name, OnError: c.reportError}, handle)
		default:
			<-running.Done()
		}
		if err != nil {
			c.reportError(err)
		}
	}()
	return func(partition int32, value string) {
		go func() {
			_, err := sdk.Produce(running, altair.Message{Topic: c.topic, Value: []byte(value)}, altair.WithPartition(partition))
			c.reportOutcome(value, err)
		}()
	}
}
