// Command conformancedriver is the Go worker of the queue worker conformance suite. Each message says what its
// handler does, and the suite reads the handlers' progress from the standard output.
//
// Usage: conformancedriver URL[,URL...] QUEUE CONCURRENCY PREFETCH
//
// QUEUE can be a comma-separated list. DRIVER_TIME_LIMIT sets the time limit. With DRIVER_MODE=produce or
// DRIVER_MODE=create-topic, QUEUE is a topic, and the driver writes to it or creates it instead of working.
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
	if err := run(os.Args[1:]); err != nil {
		printError(err)
		log.Fatal(err)
	}
}

// printError prints the error's code, or its text if it has none.
func printError(err error) {
	var failure *altair.Error
	switch {
	case errors.As(err, &failure) && failure.Code != "":
		fmt.Println("error", failure.Code)
	case errors.Is(err, altair.ErrOutcomeUnknown):
		fmt.Println("error", altair.ErrOutcomeUnknown)
	default:
		fmt.Println("error", err)
	}
}

func run(arguments []string) error {
	if len(arguments) != 4 {
		return errors.New("usage: conformancedriver URL[,URL...] QUEUE CONCURRENCY PREFETCH")
	}
	timeout, timeoutErr := time.ParseDuration(cmp.Or(os.Getenv("DRIVER_TIMEOUT_MS"), "0") + "ms")
	client, clientErr := altair.NewWithConfig(altair.Config{
		Addresses: strings.Split(arguments[0], ","), User: os.Getenv("ALTAIR_USER"), Password: os.Getenv("ALTAIR_PASSWORD"),
		Timeout: timeout,
	})
	concurrency, concurrencyErr := strconv.Atoi(arguments[2])
	prefetch, prefetchErr := strconv.Atoi(arguments[3])
	timeLimit, timeLimitErr := time.ParseDuration(cmp.Or(os.Getenv("DRIVER_TIME_LIMIT"), "0"))
	if err := errors.Join(timeoutErr, clientErr, concurrencyErr, prefetchErr, timeLimitErr); err != nil {
		return err
	}
	switch os.Getenv("DRIVER_MODE") {
	case "produce":
		return runCommands(client, arguments[1])
	case "create-topic":
		if err := client.CreateTopic(context.Background(), altair.Topic{Name: arguments[1]}); err != nil {
			printError(err)
		} else {
			fmt.Println("created")
		}
		return nil
	}
	return work(client, altair.WorkOptions{
		Queues: strings.Split(arguments[1], ","), Concurrency: concurrency, Prefetch: cmp.Or(prefetch, altair.NoPrefetch),
		TimeLimit: timeLimit,
	})
}

func work(client *altair.Client, options altair.WorkOptions) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	// A second signal ends the process.
	context.AfterFunc(ctx, stop)
	if err := client.Work(ctx, options, handle); err != nil {
		return err
	}
	fmt.Println("stopped")
	return nil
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
		if job.Times == 0 || m.Attempt <= job.Times {
			return errors.New("poison")
		}
		time.Sleep(duration)
	case "reject":
		return altair.Reject(errors.New("unwanted"))
	case "retry":
		if m.Attempt <= job.Times {
			return altair.RetryAfter(duration)
		}
	case "crash":
		time.Sleep(duration)
		if err := syscall.Kill(os.Getpid(), syscall.SIGKILL); err != nil {
			return err
		}
		select {}
	case "hang":
		<-ctx.Done()
		fmt.Println("lost", job.ID, m.Attempt)
		select {}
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
