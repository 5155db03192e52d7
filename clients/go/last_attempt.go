package altair

import "time"

const (
	// lastAttemptWait is how long a last attempt waits for a handler, and how long it suspends receive requests.
	lastAttemptWait = time.Second
	// surplusLastAttemptDelay delays a second last attempt. After only lastAttemptWait, the worker would receive
	// nothing else.
	surplusLastAttemptDelay = 5 * time.Second
	// lastAttemptFlushTimeout is how long a last attempt waits for the confirmation of earlier outcomes, and how long
	// other messages wait for the confirmation of its own.
	lastAttemptFlushTimeout = 2 * time.Second
)

// lastAttempt is a message that one more failure dead-letters. A crash fails all messages of a worker, and any of
// them may be the cause. A worker therefore holds only one last attempt, from its receipt until it is settled.
type lastAttempt struct {
	queue *workerQueue
	lease *lease
	// flushDeadline is set once a handler is reserved for the message, and confirmDeadline once it has an outcome.
	flushDeadline, confirmDeadline time.Time
}

// admitLastAttempt holds a received last attempt, or releases it if the worker already has one.
func (w *worker) admitLastAttempt(q *workerQueue, next job) {
	w.receivesResume = time.Now().Add(lastAttemptWait)
	q.buffer.add([]job{next}, q.isKeyed)
	if w.lastAttempt == nil {
		w.lastAttempt = &lastAttempt{queue: q, lease: next.lease}
		return
	}
	q.buffer.endRunWithDelay(next.lease.run, surplusLastAttemptDelay)
}

// advanceLastAttempt starts or releases the last attempt when it is time. It returns true while no other message may
// start: just before the last attempt starts, and from its end until its outcome is confirmed.
func (w *worker) advanceLastAttempt() bool {
	last := w.lastAttempt
	if last == nil {
		return false
	}
	buffer, run := last.queue.buffer, last.lease.run
	isStarted := !last.lease.started.IsZero()
	switch {
	case last.lease.isSettled:
		w.lastAttempt = nil
		if isStarted {
			w.receivesResume = time.Time{}
		}
	case isStarted && (last.lease.isOverdue || buffer.running[run.key] != last.lease):
		if last.confirmDeadline.IsZero() {
			last.confirmDeadline = w.alarm.now.Add(lastAttemptFlushTimeout)
		}
		// If the next handler crashed the process, the finished message would be dead-lettered.
		return !w.alarm.isDue(last.confirmDeadline)
	case len(run.jobs) == 0:
		// The message is running, or its release is unconfirmed.
	case last.lease.isLost(w.alarm.now):
		buffer.endRun(run)
	case w.handlers.idle == 0 || buffer.running[run.key] != nil:
		if w.alarm.isDue(run.received.Add(lastAttemptWait)) {
			buffer.endRunWithDelay(run, buffer.blockedDelay(run, w.alarm.now))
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
		w.handlers.start(last.queue, buffer.takeFrom(run, w.alarm.now))
	}
	return false
}
