// Command conformancedriver is the Go worker of the queue worker conformance suite. Each message says what its
// handler does, and the suite reads the handlers' progress from the standard output.
//
// Usage: conformancedriver URL[,URL...] QUEUE CONCURRENCY PREFETCH
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	altair "altair/clients/go"
)

func main() {
	if err := work(os.Args[1:]); err != nil {
		var failure *altair.Error
		if errors.As(err, &failure) {
			fmt.Println("error", failure.Code)
		}
		log.Fatal(err)
	}
	fmt.Println("stopped")
}

func work(arguments []string) error {
	if len(arguments) != 4 {
		return errors.New("usage: conformancedriver URL[,URL...] QUEUE CONCURRENCY PREFETCH")
	}
	client, clientErr := altair.NewWithConfig(altair.Config{
		Addresses: strings.Split(arguments[0], ","), User: os.Getenv("ALTAIR_USER"), Password: os.Getenv("ALTAIR_PASSWORD"),
	})
	concurrency, concurrencyErr := strconv.Atoi(arguments[2])
	prefetch, prefetchErr := strconv.Atoi(arguments[3])
	if err := errors.Join(clientErr, concurrencyErr, prefetchErr); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	options := altair.WorkOptions{Queue: arguments[1], Concurrency: concurrency, Prefetch: cmp.Or(prefetch, altair.NoPrefetch)}
	return client.Work(ctx, options, handle)
}

func handle(ctx context.Context, m altair.QueueMessage) error {
	var job struct {
		ID, Ms, Times int
		Action, Path  string
	}
	if err := m.JSON(&job); err != nil {
		return err
	}
	fmt.Println("start", job.ID, m.Attempt)
	defer fmt.Println("end", job.ID, m.Attempt)
	duration := time.Duration(job.Ms) * time.Millisecond
	switch job.Action {
	case "fail":
		return errors.New("poison")
	case "reject":
		return altair.Reject(errors.New("unwanted"))
	case "retry":
		if m.Attempt <= job.Times {
			return altair.RetryAfter(duration)
		}
	case "hold":
		for lost := ctx.Done(); !fileExists(job.Path); {
			select {
			case <-lost:
				fmt.Println("lost", job.ID, m.Attempt)
				lost = nil
			case <-time.After(20 * time.Millisecond):
			}
		}
	default:
		time.Sleep(duration)
	}
	return nil
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
