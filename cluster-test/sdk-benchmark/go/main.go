// Runs one load with the Go SDK or with asynq. ../measurement.py describes the protocol.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	altair "altair/clients/go"
)

const (
	backlogCallers = 64
	idleTime       = 15 * time.Millisecond
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func runCallers(count int, run func(caller int)) {
	var callers sync.WaitGroup
	for caller := range count {
		callers.Go(func() { run(caller) })
	}
	callers.Wait()
}

// repeat lets each caller repeat a call, first to warm up and then measured.
func repeat(callers int, duration, idle time.Duration, call func(caller int)) {
	runFor := func(duration time.Duration) []float64 {
		latencies, until := make([][]float64, callers), time.Now().Add(duration)
		runCallers(callers, func(caller int) {
			for started := time.Now(); started.Before(until) || latencies[caller] == nil; started = time.Now() {
				call(caller)
				latencies[caller] = append(latencies[caller], time.Since(started).Seconds()*1000)
				time.Sleep(idle)
			}
		})
		return slices.Concat(latencies...)
	}
	runFor(duration / 3)
	fmt.Println("start")
	latencies := runFor(duration)
	fmt.Println("end", len(latencies))
	fmt.Println("latencies", strings.Trim(fmt.Sprint(latencies), "[]"))
}

// addBacklog adds jobs, and returns a handler that calls onFirst and reports the last job.
func addBacklog(jobs jobLibrary, count int64, onFirst func()) func() {
	var added, handled atomic.Int64
	runCallers(backlogCallers, func(int) {
		for added.Add(1) <= count {
			check(jobs.add(0))
		}
	})
	onFirst = sync.OnceFunc(onFirst)
	return func() {
		onFirst()
		if handled.Add(1) == count {
			fmt.Printf("end %d\nlatencies\n", count)
		}
	}
}

func main() {
	library, addresses, operation := os.Args[1], os.Args[2], os.Args[3]
	concurrency, duration := must(strconv.Atoi(os.Args[4])), must(time.ParseDuration(os.Args[5]+"s"))
	backlog := must(strconv.ParseInt(os.Args[6], 10, 64))
	ctx, reportStart := context.Background(), func() { fmt.Println("start") }
	var client *altair.Client
	var jobs jobLibrary
	if library == "altair" {
		client = altair.New(strings.Split(addresses, ",")...)
		jobs = altairJobs{client}
	} else {
		jobs = newAsynqJobs(addresses)
	}
	switch operation {
	case "add":
		repeat(concurrency, duration, 0, func(int) { check(jobs.add(0)) })
	case "add-delayed":
		repeat(concurrency, duration, 0, func(int) { check(jobs.add(time.Hour)) })
	case "finish":
		check(jobs.work(concurrency, addBacklog(jobs, backlog, reportStart)))
	case "start":
		starts := make(chan struct{}, concurrency)
		go func() { check(jobs.work(8, func() { starts <- struct{}{} })) }()
		repeat(concurrency, duration, idleTime, func(int) {
			check(jobs.add(0))
			<-starts
		})
	case "subscribe":
		handle := addBacklog(jobs, backlog, reportStart)
		check(client.Subscribe(ctx, altair.Options{Topics: []string{queue}, Group: "readers"}, func(altair.Message) error {
			handle()
			return nil
		}))
	case "lookup":
		key := func(caller int) []byte { return []byte(strconv.Itoa(caller)) }
		runCallers(concurrency, func(caller int) {
			must(client.Put(ctx, altair.Message{Topic: queue, Key: key(caller), Value: job}))
		})
		repeat(concurrency, duration, 0, func(caller int) { must(client.Get(ctx, queue, key(caller))) })
	case "webhook":
		handle, listener := addBacklog(jobs, backlog, func() {}), must(net.Listen("tcp", "127.0.0.1:0"))
		fmt.Printf("start http://%s\n", listener.Addr())
		check(http.Serve(listener, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { handle() })))
	default:
		log.Fatalf("unknown operation: %s", operation)
	}
	time.Sleep(time.Hour)
}
