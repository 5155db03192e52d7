package altair_test

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	altair "altair/clients/go"
)

const hourMs = 3_600_000

var statusPattern = regexp.MustCompile(`^id=[\w.-]+-\d+-[0-9a-f]{8}, state=(\w+), oldest_job_ms=(\d+)$`)

// scriptedWorker is a worker on the queues "high" and "low", whose requests wait until the test responds.
type scriptedWorker struct {
	*testWorker
	t        *testing.T
	client   *altair.Client
	requests map[string]chan scriptedRequest
}

type scriptedRequest struct {
	Max                   int
	Wait, After           string
	Done, Release, Extend []string
	Failed                []string
	state, oldestJobMs    string
	response              chan fields
}

func startScriptedWorker(t *testing.T, options altair.WorkOptions) *scriptedWorker {
	t.Parallel()
	w, ended := &scriptedWorker{t: t, requests: map[string]chan scriptedRequest{}}, make(chan struct{})
	for _, path := range []string{"high/receive", "low/receive", "low/settle"} {
		w.requests[path] = make(chan scriptedRequest, 100)
	}
	handler := http.HandlerFunc(func(response http.ResponseWriter, incoming *http.Request) {
		body := fields{"mode": "queue", "settings": fields{"lease_ms": hourMs}, "messages": []any{}, "settled": 1, "refused": []any{}}
		request := scriptedRequest{response: make(chan fields, 1)}
		if status := statusPattern.FindStringSubmatch(incoming.Header.Get("Altair-Worker")); status != nil {
			request.state, request.oldestJobMs = status[1], status[2]
		}
		if json.NewDecoder(incoming.Body).Decode(&request) == nil {
			w.requests[strings.TrimPrefix(incoming.URL.Path, "/api/v1/queues/")] <- request
			select {
			case scripted := <-request.response:
				maps.Copy(body, scripted)
			case <-ended:
			}
		}
		_ = json.NewEncoder(response).Encode(body)
	})
	first, second := httptest.NewServer(handler), httptest.NewServer(handler)
	t.Cleanup(func() { first.Close(); second.Close() })
	var err error
	w.client, err = altair.NewWithConfig(altair.Config{Addresses: []string{first.URL, second.URL}, Timeout: time.Hour, AttemptTimeout: time.Hour})
	must(t, err)
	options.Queues = []string{"high", "low"}
	w.testWorker = startWorker(t, w.client, options, nil)
	t.Cleanup(func() { w.cancel(); close(ended) })
	return w
}

// wantReceive returns the queue's next request in this state, after it has responded to any earlier isolating ones.
func (w *scriptedWorker) wantReceive(queue, state string) (request scriptedRequest) {
	w.t.Helper()
	waitFor(w.t, "the state "+state, func() bool {
		request = next(w.t, w.requests[queue+"/receive"])
		isSkipped := request.state == "isolating" && state != "isolating"
		if isSkipped {
			request.response <- nil
		}
		return !isSkipped
	})
	wantEqual(w.t, request.state, state)
	wantEqual(w.t, request.Max == 1 && request.Wait == "", state != "working")
	return request
}

func (w *scriptedWorker) nextSettle() scriptedRequest { return next(w.t, w.requests["low/settle"]) }

func (w *scriptedWorker) wantRenewal(token string) {
	w.t.Helper()
	request := w.nextSettle()
	wantEqual(w.t, strings.Join(request.Extend, " "), token)
	request.response <- nil
}

// leased returns a message for each token, at offsets from 0.
func leased(tokens ...string) (messages []fields) {
	for offset, token := range tokens {
		messages = append(messages, fields{"topic": "t", "offset": offset, "timestamp_ms": 1, "headers": []any{}, "lease": token})
	}
	return messages
}

func TestWorkerRequestsASuspectOnlyAfterItsOutcomesAreConfirmed(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 2})
	w.wantReceive("low", "working").response <- fields{"messages": leased("ordinary")}
	job := next(t, w.calls)
	w.wantReceive("low", "working").response <- fields{"isolate_ms": hourMs}
	w.wantReceive("low", "isolating").response <- nil
	// The worker already isolates, so it ignores this time.
	w.wantReceive("high", "working").response <- fields{"isolate_ms": 1}
	w.wantReceive("high", "isolating")
	report := w.wantReceive("low", "isolating")
	wantEqual(t, report.oldestJobMs == "0", false)
	job.result <- nil
	outcome := w.nextSettle()
	report.response <- nil
	w.wantReceive("low", "isolating").response <- nil
	outcome.response <- nil
	w.wantReceive("low", "empty").response <- fields{"messages": leased("suspect"), "isolate_ms": hourMs}
	w.wantRenewal("suspect")
	next(t, w.calls).result <- nil
	w.nextSettle().response <- nil
	w.wantReceive("low", "empty").response <- nil
	w.wantReceive("low", "working")
	wantEqual(t, w.client.Metrics().Failovers, 0)
}

func TestIsolationAwaitsWorkingRequestsAndEndsWhileASuspectHangs(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 2})
	w.wantReceive("low", "working").response <- fields{"isolate_ms": hourMs}
	w.wantReceive("low", "isolating").response <- nil
	w.wantReceive("high", "working").response <- nil
	w.wantReceive("low", "empty").response <- fields{"messages": leased("suspect"), "isolate_ms": 1}
	w.wantRenewal("suspect")
	next(t, w.calls)
	w.wantReceive("high", "working")
}

func TestRunningJobAdoptsTheLeaseOfItsRedelivery(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 3})
	w.wantReceive("low", "working").response <- fields{"messages": leased("old")}
	job := next(t, w.calls)
	w.wantReceive("low", "working").response <- fields{"messages": leased("new", "other")}
	wantEqual(t, next(t, w.calls).Offset, 1)
	must(t, job.ctx.Err())
	job.result <- nil
	wantEqual(t, strings.Join(w.nextSettle().Done, " "), "new")
}

func TestOverdueJobIsReportedWhenEmptyAndFailsOncePerTimeLimit(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 2, TimeLimit: time.Second})
	w.wantReceive("low", "working").response <- fields{"messages": leased("old")}
	w.nextSettle().response <- nil
	// A redelivery that takes longer than the time limit fails, which starts the next period.
	var outcome scriptedRequest
	waitFor(t, "a redelivery that does not fail", func() bool {
		w.wantReceive("low", "working").response <- fields{"messages": leased("early")}
		outcome = w.nextSettle()
		outcome.response <- nil
		return len(outcome.Failed) == 0
	})
	wantEqual(t, strings.Join(outcome.Release, " "), "early")
	wantEqual(t, outcome.After == "", false)
	w.wantReceive("low", "working").response <- fields{"isolate_ms": hourMs}
	w.wantReceive("low", "isolating").response <- nil
	w.wantReceive("high", "working").response <- nil
	request := w.wantReceive("low", "empty")
	wantEqual(t, request.oldestJobMs == "0", false)
	request.response <- fields{"messages": leased("new"), "isolate_ms": hourMs}
	w.wantRenewal("new")
	wantEqual(t, strings.Join(w.nextSettle().Failed, " "), "new")
}

func TestLastAttemptIsReleasedWhileItsOverdueHandlerRuns(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 2, TimeLimit: time.Second})
	w.wantReceive("low", "working").response <- fields{"messages": leased("old")}
	overdue := next(t, w.calls)
	w.nextSettle().response <- nil
	redeliver := func() {
		messages := leased("last")
		messages[0]["last_attempt"] = true
		w.wantReceive("low", "working").response <- fields{"messages": messages}
	}
	// A redelivery that takes longer than the time limit fails, which starts the next period.
	waitFor(t, "the release of the last attempt", func() bool {
		redeliver()
		outcome := w.nextSettle()
		outcome.response <- nil
		return strings.Join(outcome.Release, " ") == "last"
	})
	wantEqual(t, len(w.calls), 0)
	overdue.result <- nil
	waitFor(t, "the start of the last attempt", func() bool {
		redeliver()
		select {
		case call := <-w.calls:
			wantEqual(t, call.LastAttempt, true)
			return true
		case outcome := <-w.requests["low/settle"]:
			outcome.response <- nil
			return false
		}
	})
}

func TestWorkerHoldsOneUnprotectedLastAttempt(t *testing.T) {
	w := startScriptedWorker(t, altair.WorkOptions{Concurrency: 3})
	for _, message := range leased("first", "second") {
		message["last_attempt"] = true
		w.wantReceive("low", "working").response <- fields{"messages": []fields{message}}
	}
	wantEqual(t, strings.Join(w.nextSettle().Release, " "), "second")
}
