package altair_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestWork(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	// The cases mostly wait, so they all run at once, whatever the number of CPUs.
	var cases sync.WaitGroup
	for name, test := range map[string]func(*testing.T, *altair.Client, string){
		"a handler's result settles its message":             testOutcomes,
		"a rejection without a dead-letter topic is retried": testRejectionFallback,
		"keys stay in order through failures":                testKeyOrder,
		"a stop finishes handlers and releases the rest":     testGracefulStop,
		"leases are renewed while stopping":                  testRenewal,
		"a handler learns that its lease expired":            testExpiredLease,
		"a redelivered key waits for its old handler":        testRedeliveredKey,
		"outcomes are batched and retried":                   testSettlementRetry,
		"only permanent errors end a worker":                 testWorkerErrors,
		"a successful failover is no error":                  testSilentFailover,
		"the wrong kind of group names the right method":     testModeHints,
		"a result after the time limit is ignored":           testLateResult,
		"a message names its queue":                          testQueueList,
		"slow handlers cause no releases":                    testSlowHandlersGetNoSurplus,
		"a hung key does not keep the worker from others":    testHungKey,
	} {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) { test(t, altair.New(broker), broker) })
		})
	}
	cases.Wait()
	waitFor(t, "the workers' goroutines to end", func() bool {
		var stacks strings.Builder
		must(t, pprof.Lookup("goroutine").WriteTo(&stacks, 1))
		return !strings.Contains(stacks.String(), "altair/clients/go.")
	})
}

func testOutcomes(t *testing.T, client *altair.Client, _ string) {
	createTopic(t, client, "dead", 1)
	queue := createQueue(t, client, "outcomes", fields{"max_attempts": 2, "dead_letters": "dead"})
	cases := []struct {
		handle     func() error
		deadLetter string
	}{
		{func() error { return errors.New("no paper") }, "attempts 2 no paper"},
		{func() error { return fmt.Errorf("order: %w", altair.Reject(errors.New("empty"))) }, "rejected 1 order: empty"},
		{func() error { return altair.Reject(nil) }, "rejected 1 rejected by the handler"},
		{func() error { panic("on fire") }, "attempts 2 panic: on fire"},
		{func() error { return (*altair.Error)(nil) }, "attempts 2 panic: runtime error"},
		{func() error { runtime.Goexit(); return nil }, "attempts 2 the goroutine exited"},
		{func() error { return errors.New(strings.Repeat("é\xff", 100_000)) }, "attempts 2 é"},
		{func() error { return &altair.Error{Status: 401, Detail: "nested"} }, "attempts 2 altair: nested"},
		{func() error { return errors.Join(errEnough, altair.RetryAfter(time.Millisecond)) }, "rejected 4 fourth"},
		{func() error { return altair.RetryAfter(-time.Second) }, "rejected 4 fourth"},
		{func() error { return altair.RetryAfter(time.Hour) }, ""},
		{func() error { return nil }, ""},
	}
	queue.produce(strings.Repeat("k", len(cases)))
	options := altair.WorkOptions{Queue: queue.name, Concurrency: len(cases)}
	// Attempt can exceed the number of runs, because it also counts deliveries that were released.
	runs := make([]atomic.Int32, len(cases))
	worker := startWorker(t, client, options, func(_ context.Context, m altair.QueueMessage) error {
		if runs[m.Offset].Add(1) == 4 {
			return altair.Reject(errors.New("fourth"))
		}
		return cases[m.Offset].handle()
	})
	for _, m := range take(t, client, altair.Options{Topics: []string{"dead"}, From: "earliest"}, len(cases)-2) {
		var index int
		must(t, m.JSON(&index))
		header := func(name string) []byte { value, _ := m.Header("altair-dlq-" + name); return value }
		got := fmt.Sprintf("%s %d %s", header("reason"), runs[index].Load(), header("error"))
		if want := cases[index].deadLetter; want == "" || !strings.HasPrefix(got, want) {
			t.Errorf("case %d: got the dead letter %q, want %q", index, got, want)
		}
	}
	must(t, worker.stop())
	queue.waitForStatus(queueStatus{Backlog: 1})
	queue.wantAvailable()
	// The report of a panic has its stack.
	waitFor(t, "a stack trace", func() bool { return strings.Contains(next(t, worker.reported).Error(), "work_test.go") })
}

func testRejectionFallback(t *testing.T, client *altair.Client, _ string) {
	createQueue(t, client, "fallback", fields{"name": "fall/back?", "mode": "keyed-queue"}).produce("aa")
	worker := startWorker(t, client, altair.WorkOptions{Queue: "fall/back?", Concurrency: 2}, nil)
	next(t, worker.calls).result <- altair.Reject(errEnough)
	wantError(t, next(t, worker.reported), altair.ErrNoDeadLetterTopic)
	again := next(t, worker.calls)
	wantEqual(t, fmt.Sprint(again.Offset, again.Attempt), "0 2")

	// The broker rejects only the lease with the delay, and not the whole request.
	again.result <- altair.RetryAfter(math.MaxInt64)
	if err := next(t, worker.reported); !strings.Contains(err.Error(), "at most 7 days") {
		t.Fatal(err)
	}
	wantEqual(t, next(t, worker.calls).Attempt, 3)
}

func testKeyOrder(t *testing.T, client *altair.Client, _ string) {
	const keys, rounds = "abc\xfe\xff", 60
	queue := createQueue(t, client, "ordered", fields{"mode": "keyed-queue"})
	queue.produce(strings.Repeat(keys, rounds))
	var completed [len(keys)]atomic.Int64
	var hasFailed [len(keys) * rounds]atomic.Bool
	var running atomic.Int32
	startWorker(t, client, altair.WorkOptions{Queue: queue.name, Concurrency: 3}, func(_ context.Context, m altair.QueueMessage) error {
		key, round := m.Offset%int64(len(keys)), m.Offset/int64(len(keys))
		defer running.Add(-1)
		if handlers := running.Add(1); handlers > 3 || completed[key].Load() != round {
			t.Errorf("offset %d started after %d of its key, as handler %d", m.Offset, completed[key].Load(), handlers)
		}
		runtime.Gosched()
		if m.Offset%17 == 0 && !hasFailed[m.Offset].Swap(true) {
			return []error{errEnough, altair.RetryAfter(time.Millisecond)}[m.Offset%2]
		}
		completed[key].Add(1)
		return nil
	})
	queue.waitForStatus(queueStatus{})
	for key := range completed {
		wantEqual(t, completed[key].Load(), rounds)
	}
}

func testGracefulStop(t *testing.T, client *altair.Client, broker string) {
	queue := createQueue(t, client, "stop", fields{"mode": "keyed-queue"})
	queue.produce("aaa")
	// The worker gets all messages of the key at once, and the broker gets no outcome before the stop.
	stopped, allowOutcomes := context.WithCancel(context.Background())
	defer allowOutcomes()
	proxy := startRewritingProxy(t, broker, func(path, body string) string {
		if strings.HasSuffix(path, "/settle") {
			<-stopped.Done()
		}
		return strings.Replace(body, `"in_order":false`, `"in_order":true`, 1)
	})
	worker := startWorker(t, altair.New(proxy), altair.WorkOptions{Queue: queue.name, Concurrency: 3}, nil)
	slow := next(t, worker.calls)
	// The messages behind the slow key do not block another key.
	queue.produce("b")
	next(t, worker.calls).result <- nil
	queue.waitForStatus(queueStatus{Backlog: 4, InFlight: 4})
	worker.cancel()
	allowOutcomes()
	queue.waitForStatus(queueStatus{Backlog: 3, InFlight: 1})
	must(t, slow.ctx.Err())
	slow.result <- nil
	must(t, worker.wait())
	queue.wantAvailable(1, 2)
	wantEqual(t, len(worker.calls)+len(worker.reported), 0)
}

func testRenewal(t *testing.T, client *altair.Client, broker string) {
	queue := createQueue(t, client, "renewal", nil)
	queue.produce("ab")
	// The worker renews a short lease, but the broker grants a long one, which cannot expire on a busy machine.
	var renewals atomic.Int32
	proxy := startRewritingProxy(t, broker, func(_, body string) string {
		if strings.Contains(body, `"by":"1200ms","extend":["renewal/`) {
			renewals.Add(1)
		}
		return strings.ReplaceAll(body, `"1200ms"`, `"1h"`)
	})
	options := altair.WorkOptions{Queue: queue.name, Lease: 1200 * time.Millisecond, Prefetch: altair.NoPrefetch}
	worker := startWorker(t, altair.New(proxy), options, nil)
	call := next(t, worker.calls)
	worker.cancel()
	renewals.Store(0)
	waitFor(t, "three renewals", func() bool { return renewals.Load() >= 3 })
	queue.waitForStatus(queueStatus{Backlog: 2, InFlight: 1})
	call.result <- nil
	queue.waitForStatus(queueStatus{Backlog: 1})
}

func testExpiredLease(t *testing.T, client *altair.Client, broker string) {
	queue := createQueue(t, client, "expired", fields{"lease": "1s"})
	queue.produce("a")
	var isReachable atomic.Bool
	options := altair.WorkOptions{Queue: queue.name, Prefetch: altair.NoPrefetch}
	worker := startWorker(t, altair.New(startSettleProxy(t, broker, isReachable.Load)), options, nil)
	call := next(t, worker.calls)
	next(t, call.ctx.Done())
	wantError(t, context.Cause(call.ctx), altair.ErrLeaseLost)
	queue.wantAvailable(0)
	isReachable.Store(true)
	worker.cancel()
	call.result <- nil
	wantError(t, next(t, worker.reported), altair.ErrLeaseLost)
	must(t, worker.wait())
}

func testRedeliveredKey(t *testing.T, client *altair.Client, _ string) {
	queue := createQueue(t, client, "again", fields{"mode": "keyed-queue"})
	queue.produce("aa")
	worker := startWorker(t, client, altair.WorkOptions{Queue: queue.name, Concurrency: 4}, nil)
	old := next(t, worker.calls)
	must(t, client.Request(testContext(t), "POST", "/queues/again/seek", fields{"to": "earliest"}, nil))
	next(t, old.ctx.Done())
	queue.produce("b")
	wantEqual(t, next(t, worker.calls).Offset, 2)
	old.result <- nil
	for offset := range int64(2) {
		call := next(t, worker.calls)
		wantEqual(t, call.Offset, offset)
		call.result <- nil
	}
}

func testSettlementRetry(t *testing.T, client *altair.Client, broker string) {
	const count = 200
	queue := createQueue(t, client, "batched", nil)
	queue.produce(strings.Repeat("a", count))
	var handled, forwarded atomic.Int32
	proxy := startSettleProxy(t, broker, func() bool { return handled.Load() == count && forwarded.Add(1) > 0 })
	worker := startWorker(t, altair.New(proxy), altair.WorkOptions{Queue: queue.name}, func(context.Context, altair.QueueMessage) error {
		handled.Add(1)
		return nil
	})
	waitFor(t, "the handlers", func() bool { return handled.Load() == count })
	must(t, worker.stop())
	queue.waitForStatus(queueStatus{})
	if forwarded.Load() > 5 {
		t.Fatalf("sent %d settle requests", forwarded.Load())
	}
}

func testWorkerErrors(t *testing.T, client *altair.Client, broker string) {
	createQueue(t, client, "doomed", nil).produce("a")
	for _, invalid := range []altair.WorkOptions{
		{}, {Queue: "doomed", Concurrency: -1}, {Queue: "doomed", Prefetch: 10_001}, {Queue: "doomed", Lease: 30},
	} {
		if startWorker(t, client, invalid, nil).wait() == nil {
			t.Errorf("%+v was accepted", invalid)
		}
	}
	wantError(t, startWorker(t, client, altair.WorkOptions{Queue: "missing"}, nil).wait(), altair.ErrUnknownGroup)

	dead, options := "http://"+testcluster.FreeAddresses(t, 1)[0], altair.WorkOptions{Queue: "doomed"}
	unconnected := startWorker(t, altair.New(dead), options, nil)
	wantError(t, next(t, unconnected.reported), altair.ErrConnectionFailed)
	must(t, unconnected.stop())

	var tokens atomic.Int32
	flaky, err := altair.NewWithConfig(altair.Config{
		Addresses: []string{dead, broker},
		TokenSource: func(context.Context) (string, error) {
			if tokens.Add(1) == 1 {
				return "", errEnough
			}
			return "", nil
		},
	})
	must(t, err)
	worker := startWorker(t, flaky, options, nil)
	next(t, worker.calls).result <- nil
	must(t, client.Request(testContext(t), "DELETE", "/queues/doomed", nil, nil))
	wantError(t, worker.wait(), altair.ErrUnknownGroup)
}

func testSilentFailover(t *testing.T, client *altair.Client, broker string) {
	queue := createQueue(t, client, "failover", nil)
	queue.produce("a")
	target, err := url.Parse(broker)
	must(t, err)
	dead, proxy := "http://"+testcluster.FreeAddresses(t, 1)[0], httptest.NewServer(httputil.NewSingleHostReverseProxy(target))
	worker := startWorker(t, altair.New(dead, proxy.URL, broker), altair.WorkOptions{Queue: queue.name}, nil)
	next(t, worker.calls).result <- nil
	queue.waitForStatus(queueStatus{})
	proxy.Close()
	queue.produce("b")
	next(t, worker.calls).result <- nil
	wantEqual(t, len(worker.reported), 0)
}

func testModeHints(t *testing.T, client *altair.Client, _ string) {
	wantHint := func(err error, hint string) {
		t.Helper()
		wantError(t, err, altair.ErrGroupModeDiffers)
		if !strings.Contains(err.Error(), hint) || strings.Contains(err.(*altair.Error).Hint, "delete") {
			t.Errorf("got %v", err)
		}
	}
	queue := createQueue(t, client, "modes", nil)
	queue.produce("a")
	for _, from := range []string{"", "latest"} {
		options := altair.Options{Topics: []string{"modes"}, Group: queue.name, From: from}
		wantHint(client.Subscribe(testContext(t), options, nil), "call Client.Work")
	}
	queue.wantAvailable(0)
	waitForNumbers(t, 0, 1, collect(t, client, altair.Options{Topics: []string{"modes"}, Group: "stream"}))
	wantHint(startWorker(t, client, altair.WorkOptions{Queue: "stream"}, nil).wait(), "call Client.Subscribe")
}
