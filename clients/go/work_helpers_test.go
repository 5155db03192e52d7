package altair_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

type fields = map[string]any

// testQueue is a queue on a topic of the same name, which has one partition. Its leases outlast the test by default.
type testQueue struct {
	t      *testing.T
	client *altair.Client
	name   string
}

func createQueue(t *testing.T, client *altair.Client, name string, settings fields) testQueue {
	t.Helper()
	createTopic(t, client, name, 1)
	body := fields{"name": name, "topics": []string{name}, "lease": "1h", "backoff": "10ms..10ms"}
	maps.Copy(body, settings)
	must(t, client.Request(testContext(t), "POST", "/queues", body, nil))
	return testQueue{t, client, name}
}

// produce writes one message for each character of keys. The value is the character's index.
func (q testQueue) produce(keys string) {
	var messages []altair.Message
	for i := range len(keys) {
		messages = append(messages, altair.Message{Key: []byte{keys[i]}, Value: []byte(strconv.Itoa(i))})
	}
	_, err := q.client.ProduceBatch(testContext(q.t), q.name, messages)
	must(q.t, err)
}

// wantAvailable checks which offsets another worker receives.
func (q testQueue) wantAvailable(want ...int64) {
	q.t.Helper()
	body := fields{"max": 100, "in_order": true}
	if len(want) > 0 {
		body["wait"] = "20s"
	}
	var response struct{ Messages []struct{ Offset int64 } }
	must(q.t, q.client.Request(testContext(q.t), "POST", "/queues/"+q.name+"/receive", body, &response))
	var got []int64
	for _, message := range response.Messages {
		got = append(got, message.Offset)
	}
	wantEqual(q.t, fmt.Sprint(got), fmt.Sprint(want))
}

type queueStatus struct {
	Backlog  int `json:"lag_records"`
	InFlight int `json:"leased_records"`
}

func (q testQueue) waitForStatus(want queueStatus) {
	q.t.Helper()
	waitFor(q.t, fmt.Sprintf("the status %+v", want), func() bool {
		got := queueStatus{-1, -1}
		must(q.t, q.client.Request(testContext(q.t), "GET", "/queues/"+q.name, nil, &got))
		return got == want
	})
}

// testWorker is a call to Work in the background.
type testWorker struct {
	cancel   context.CancelFunc
	wait     func() error
	reported chan error
	// calls has the handlers that have started, if the worker has no handler of its own.
	calls chan handlerCall
}

// handlerCall is a running handler, which returns the error that is sent to result.
type handlerCall struct {
	altair.QueueMessage
	ctx    context.Context
	result chan error
}

func startWorker(t *testing.T, client *altair.Client, options altair.WorkOptions, handle altair.Handler) *testWorker {
	ctx, cancel := context.WithCancel(context.Background())
	ended, testEnded := make(chan error, 1), make(chan struct{})
	w := &testWorker{cancel: cancel, reported: make(chan error, 10_000), calls: make(chan handlerCall, 100)}
	w.wait = sync.OnceValue(func() error { return next(t, ended) })
	options.OnError = func(err error) { w.reported <- err }
	if handle == nil {
		handle = func(ctx context.Context, m altair.QueueMessage) (err error) {
			result := make(chan error, 1)
			w.calls <- handlerCall{m, ctx, result}
			select {
			case err = <-result:
			case <-testEnded:
			}
			return err
		}
	}
	go func() { ended <- client.Work(ctx, options, handle) }()
	t.Cleanup(func() { cancel(); close(testEnded); _ = w.wait() })
	return w
}

func (w *testWorker) stop() error {
	w.cancel()
	return w.wait()
}

// startSettleProxy forwards requests to a broker, and drops the settle requests for which allow returns false.
func startSettleProxy(t *testing.T, broker string, allow func() bool) string {
	return startRewritingProxy(t, broker, func(path, body string) string {
		if strings.HasSuffix(path, "/settle") && !allow() {
			panic(http.ErrAbortHandler)
		}
		return body
	})
}

// startRewritingProxy forwards each request to a broker with the body that rewrite returns.
func startRewritingProxy(t *testing.T, broker string, rewrite func(path, body string) string) string {
	target, err := url.Parse(broker)
	must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		original, err := io.ReadAll(request.Body)
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		body := rewrite(request.URL.Path, string(original))
		request.Body, request.ContentLength = io.NopCloser(strings.NewReader(body)), int64(len(body))
		proxy.ServeHTTP(response, request)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func next[T any](t *testing.T, values <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-values:
	case <-time.After(testcluster.Timeout):
		t.Fatalf("timed out waiting for a %T", values)
	}
	return value
}

func wantEqual[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}
