package altair

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"time"
)

// workerState is reported in each receive request. See "Crash isolation" in docs/protocol.md.
type workerState string

const (
	stateWorking   workerState = "working"
	stateIsolating workerState = "isolating"
	stateEmpty     workerState = "empty"

	isolationReportInterval = time.Second
)

// crashIsolation is a period in which a worker receives only the crash suspects of one queue, one at a time.
type crashIsolation struct {
	queue      *workerQueue
	deadline   time.Time
	nextReport map[*workerQueue]time.Time
}

func newWorkerID() string {
	// The ID is also unique without a host name.
	host, _ := os.Hostname()
	host = regexp.MustCompile(`[^\w.-]`).ReplaceAllString(host, "_")
	return fmt.Sprintf("%.64s-%d-%08x", host, os.Getpid(), rand.Uint32())
}

// formatStatus returns the value of the header Altair-Worker.
func (w *worker) formatStatus(state workerState) string {
	var oldest time.Duration
	for _, q := range w.queues {
		for _, l := range q.buffer.running {
			if !l.isOverdue || state == stateEmpty {
				oldest = max(oldest, w.alarm.now.Sub(l.started))
			}
		}
	}
	return fmt.Sprintf("id=%s, state=%s, oldest_job_ms=%d", w.id, state, oldest.Milliseconds())
}

func (w *worker) expireIsolation() {
	if i := w.isolation; i != nil && !i.queue.isReceiving(stateEmpty) && w.alarm.isDue(i.deadline) {
		w.isolation = nil
	}
}

// takeIsolationRequest returns the state for the queue's next request during an isolation, if one is due.
func (w *worker) takeIsolationRequest(q *workerQueue) (state workerState, isDue bool) {
	switch {
	case !q.receiving.canSend(&w.alarm):
	case q == w.isolation.queue && w.isEmpty():
		return stateEmpty, true
	case w.alarm.isDue(w.isolation.nextReport[q]):
		w.isolation.nextReport[q] = w.alarm.now.Add(isolationReportInterval)
		return stateIsolating, true
	}
	return "", false
}

// isEmpty reports whether a suspect would start at once, and its crash would affect no other message.
func (w *worker) isEmpty() bool {
	return w.handlers.idle > 0 && w.handlers.awaited() == 0 && !w.hasUnconfirmedOutcomes() &&
		!slices.ContainsFunc(w.queues, func(q *workerQueue) bool { return q.buffer.waiting > 0 || q.isReceiving(stateWorking) })
}

// updateIsolation applies the result of a receive request. A failed request has no isolation time.
func (w *worker) updateIsolation(result receiveResult) {
	q, deadline := result.queue, result.arrived.Add(result.isolationTime())
	switch {
	case q.reportedState == stateEmpty:
		w.isolation.deadline = deadline
	case q.reportedState == stateWorking && w.isolation == nil && result.isolationTime() > 0:
		w.isolation = &crashIsolation{queue: q, deadline: deadline, nextReport: map[*workerQueue]time.Time{}}
	}
}
