package altair

import (
	"slices"
	"time"
)

const (
	lastAttemptPause = time.Second
	// surplusLastAttemptDelay is longer than the pause, or the worker would receive nothing else.
	surplusLastAttemptDelay = 5 * time.Second
)

// guardLastAttempt holds only one last attempt, and briefly starts no other message. A broker that ignores the
// worker's status leaves such a message unprotected: any crash dead-letters it.
func (w *worker) guardLastAttempt(source *workerQueue, l *lease, now time.Time) {
	// Such a message is delivered alone, so its response says nothing about the backlog.
	source.hasBacklog, w.pausedUntil = true, now.Add(lastAttemptPause)
	if w.holdsLastAttempt() {
		source.buffer.endRunWithDelay(l.run, surplusLastAttemptDelay)
		return
	}
	w.lastAttempt = l
	for _, q := range w.queues {
		q.buffer.window = 0
		for _, run := range q.buffer.newest {
			if run != l.run {
				q.buffer.endRun(run)
			}
		}
	}
}

func (w *worker) holdsLastAttempt() bool {
	return w.lastAttempt != nil && slices.ContainsFunc(w.queues, func(q *workerQueue) bool {
		_, isHeld := q.settlements.held[w.lastAttempt]
		return isHeld
	})
}
