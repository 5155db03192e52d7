package altair_test

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestInvalidWorkOptions(t *testing.T) {
	client := altair.New("http://" + testcluster.FreeAddresses(t, 1)[0])
	for _, invalid := range []struct {
		options altair.WorkOptions
		want    string
	}{
		{altair.WorkOptions{Queues: []string{}}, "needs the name of a queue"},
		{altair.WorkOptions{Queues: []string{"a", ""}}, "not empty"},
		{altair.WorkOptions{Queues: []string{"a", "b", "a"}}, `"a" twice`},
		{altair.WorkOptions{Queue: "a", Queues: []string{"b"}}, "only one of"},
		{altair.WorkOptions{Queue: "a", TimeLimit: -time.Second}, "TimeLimit"},
		{altair.WorkOptions{Queue: "a", TimeLimit: 30}, "30ns"},
	} {
		if err := startWorker(t, client, invalid.options, nil).wait(); !strings.Contains(fmt.Sprint(err), invalid.want) {
			t.Errorf("%+v: got %v", invalid.options, err)
		}
	}
}

func TestWorkerEndsOnlyWhenEveryHandlerIsHung(t *testing.T) {
	const timeout = 300 * time.Millisecond
	altair.SetHungTimeout(t, timeout)
	client := altair.New(testcluster.Start(t, 1).URLs[0])
	queue := createQueue(t, client, "hung", fields{"max_attempts": 1, "discard": true})
	worker := startWorker(t, client, altair.WorkOptions{Queue: queue.name, Concurrency: 2, TimeLimit: 2 * timeout}, nil)
	var lastLimit time.Time
	for range 2 {
		queue.produce("a")
		call := next(t, worker.calls)
		next(t, call.ctx.Done())
		wantError(t, context.Cause(call.ctx), altair.ErrTimeLimit)
		wantError(t, next(t, worker.reported), altair.ErrTimeLimit)
		lastLimit, _ = call.ctx.Deadline()
	}
	wantError(t, worker.wait(), altair.ErrTimeLimit)
	if waited := time.Since(lastLimit); waited < timeout {
		t.Fatalf("the worker ended %s after the last limit", waited)
	}
	queue.waitForStatus(queueStatus{})
}

func testLateResult(t *testing.T, client *altair.Client, _ string) {
	queue := createQueue(t, client, "late", nil)
	queue.produce("a")
	worker := startWorker(t, client, altair.WorkOptions{Queue: queue.name, TimeLimit: 50 * time.Millisecond}, nil)
	late := next(t, worker.calls)
	wantError(t, next(t, worker.reported), altair.ErrTimeLimit)
	late.result <- nil
	wantEqual(t, next(t, worker.calls).Attempt, 2)
	wantError(t, next(t, worker.reported), altair.ErrTimeLimit)
}

func testQueueList(t *testing.T, client *altair.Client, _ string) {
	createQueue(t, client, "urgent", nil).produce("a")
	createQueue(t, client, "bulk", nil).produce("a")
	missing := altair.WorkOptions{Queues: []string{"urgent", "missing"}}
	wantError(t, startWorker(t, client, missing, nil).wait(), altair.ErrUnknownGroup)
	worker := startWorker(t, client, altair.WorkOptions{Queues: []string{"urgent", "bulk"}, Concurrency: 2}, nil)
	first, second := next(t, worker.calls), next(t, worker.calls)
	wantEqual(t, first.Queue+" "+second.Queue, first.Topic+" "+second.Topic)
}

func testSlowHandlersGetNoSurplus(t *testing.T, client *altair.Client, _ string) {
	queue := createQueue(t, client, "slow", fields{"mode": "keyed-queue"})
	queue.produce("aaaa")
	attempts := make(chan int, 4)
	startWorker(t, client, altair.WorkOptions{Queue: queue.name, Concurrency: 4}, func(_ context.Context, m altair.QueueMessage) error {
		attempts <- m.Attempt
		time.Sleep(600 * time.Millisecond)
		return nil
	})
	for range cap(attempts) {
		wantEqual(t, next(t, attempts), 1)
	}
}

// countReleases returns a client that counts its settle requests with a release that contain text.
func countReleases(t *testing.T, broker, text string) (*altair.Client, *atomic.Int32) {
	var releases atomic.Int32
	return altair.New(startRewritingProxy(t, broker, func(_, body string) string {
		if strings.Contains(body, `"release"`) && strings.Contains(body, text) {
			releases.Add(1)
		}
		return body
	})), &releases
}

func testHungKey(t *testing.T, client *altair.Client, broker string) {
	queue := createQueue(t, client, "hung-key", fields{"mode": "keyed-queue"})
	queue.produce("a")
	proxied, releases := countReleases(t, broker, "hung-key/0@0")
	worker := startWorker(t, proxied, altair.WorkOptions{Queue: queue.name, Concurrency: 2, TimeLimit: 50 * time.Millisecond}, nil)
	next(t, worker.calls)
	waitFor(t, "the release of a redelivery", func() bool { return releases.Load() > 0 })
	queue.produce("b")
	wantEqual(t, string(next(t, worker.calls).Key), "b")
}

// The driver handles signals as the README recommends.
func TestSecondSignalEndsAStoppingWorker(t *testing.T) {
	driver, broker := filepath.Join(t.TempDir(), "driver"), testcluster.Start(t, 1).URLs[0]
	if output, err := exec.Command("go", "build", "-buildvcs=false", "-o", driver, "./internal/conformancedriver").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	client := altair.New(broker)
	queue := createQueue(t, client, "signals", nil)
	_, err := client.Produce(testContext(t), altair.Message{Topic: queue.name, Value: []byte(`{"id":0,"action":"hang"}`)})
	must(t, err)
	command := exec.CommandContext(testContext(t), driver, broker, queue.name, "1", "0")
	pipe, err := command.StdoutPipe()
	must(t, err)
	command.Stderr = command.Stdout
	must(t, command.Start())
	output := bufio.NewScanner(pipe)
	waitForLine(t, output, "start 0")
	must(t, command.Process.Signal(syscall.SIGTERM))
	waitForLine(t, output, "signals/0@0")
	// The default action is restored on another goroutine, which can be later than the log line.
	exited := make(chan error, 1)
	go func() { exited <- command.Wait() }()
	waitFor(t, "the exit", func() bool { return command.Process.Signal(syscall.SIGTERM) != nil })
	wantEqual(t, fmt.Sprint(next(t, exited)), "signal: terminated")
}
