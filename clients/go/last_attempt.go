package altair

import (
	"time"

	"altair/clients/go/internal/outcome"
)

const (
	// lastAttemptWait is how long a last attempt waits for a handler, and how long it suspends receive requests.
	lastAttemptWait = time.Second
	// lastAttemptFlushTimeout is how long a last attempt waits for the confirmation of earlier outcomes.
	lastAttemptFlushTimeout = 2 * time.Second
)

// lastAttempt is a message that one more failure dead-letters. A crash fails all messages of a worker, and any of
// them may be the cause. A worker therefore holds only one last attempt, from its receipt until it is settled.
type lastAttempt struct {
	queue *workerQueue
	lease *lease
	// flushDeadline is set once a handler is reserved for the message.
	flushDeadline time.Time
	isStarted     bool
}

// admitLastAttempt holds a received last attempt, or releases it if the worker already has one.
func (w *worker) admitLastAttempt(q *workerQueue, next job) {
	w.receivesResume = time.Now().Add(lastAttemptWait)
	q.buffer.add([]job{next}, q.isKeyed)
	if w.lastAttempt == nil {
		w.lastAttempt = &lastAttempt{queue: q, lease: next.lease}
		return
	}
	// The delay keeps the message from returning to this worker at once.
	q.buffer.remove(next.lease.run)
	q.settlements.add(next.lease, outcome.Outcome{Action: outcome.Release, Delay: lastAttemptWait})
}

// advanceLastAttempt starts or releases the last attempt when it is time. It returns true while the message is about
// to start, and no other may.
func (w *worker) advanceLastAttempt() bool {
	last := w.lastAttempt
	if last == nil {
		return false
	}
	buffer, run := last.queue.buffer, last.lease.run
	switch {
	case last.lease.isSettled:
		w.lastAttempt = nil
		if last.isStarted {
			w.receivesResume = time.Time{}
		}
	case len(run.jobs) == 0:
		// The message is running, or its outcome is unconfirmed.
	case last.lease.isLost(w.alarm.now):
		buffer.endRun(run)
	case w.handlers.idle == 0 || buffer.running[run.key] != nil:
		if w.alarm.isDue(run.received.Add(lastAttemptWait)) {
			buffer.endRun(run)
			w.receivesResume = w.alarm.now.Add(lastAttemptWait)
		}
	default:
		if last.flushDeadline.IsZero() {
			last.flushDeadline = w.alarm.now.Add(lastAttemptFlushTimeout)
		}
		// If the handler crashes the process, the finished messages must not run again.
		if w.hasUnconfirmedOutcomes() && !w.alarm.isDue(last.flushDeadline) {
			return true
		}
		last.isStarted = true
		w.handlers.start(last.queue, buffer.takeFrom(run))
	}
	return false
}
