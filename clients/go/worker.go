package altair

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"
)

const (
	// flushTimeout is how long a stopped worker waits for a broker to confirm any of the remaining outcomes.
	flushTimeout = 10 * time.Second
	// maxPriorityWait is how long idle handlers wait for the response of a higher queue that has a backlog.
	maxPriorityWait = 100 * time.Millisecond
)

// worker is the event loop of one call to [Client.Work]. The loop owns all mutable state. Each handler and request
// runs on its own goroutine, which sends its results to a channel that has capacity for them.
type worker struct {
	WorkOptions
	id string
	// queues is in priority order.
	queues   []*workerQueue
	handlers *handlerPool
	alarm    alarm

	// stopping is done once the worker starts no more handlers. Handlers and requests use lifetime, which outlasts it.
	stopping, lifetime context.Context
	stop               context.CancelFunc
	hasLoggedStop      bool
	fatalErr           error

	received chan receiveResult
	settled  chan settleResult

	// isolation is nil while the worker receives as usual.
	isolation *crashIsolation
	// lastAttempt is the latest unprotected last attempt. While it is held, nothing is received before pausedUntil.
	lastAttempt *lease
	pausedUntil time.Time
	// flushDeadline is set while only outcomes remain to be sent.
	flushDeadline time.Time
}

func runWorker(ctx context.Context, clients []*queueClient, o WorkOptions, handle Handler) error {
	processWorkers.add(ctx, slog.Default())
	defer processWorkers.remove()
	stopping, stop := context.WithCancel(ctx)
	defer stop()
	lifetime, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	w := &worker{
		WorkOptions: o, handlers: newHandlerPool(lifetime, o, handle), alarm: alarm{timer: time.NewTimer(0)},
		id: newWorkerID(), stopping: stopping, stop: stop, lifetime: lifetime,
		received: make(chan receiveResult, len(clients)), settled: make(chan settleResult, len(clients)),
	}
	defer w.alarm.timer.Stop()
	for _, client := range clients {
		w.queues = append(w.queues, newWorkerQueue(client, o))
	}
	w.run()
	abort()
	for _, q := range w.queues {
		if q.settling.isInFlight {
			<-w.settled
		}
	}
	return w.fatalErr
}

func (w *worker) run() {
	for stopRequested := w.stopping.Done(); w.advance(); {
		select {
		case <-stopRequested:
			stopRequested = nil
		case result := <-w.handlers.results:
			w.handlers.finish(result)
		case result := <-w.received:
			w.finishReceive(result)
		case result := <-w.settled:
			w.finishSettle(result)
		case <-w.alarm.timer.C:
			w.alarm.next = time.Time{}
		}
	}
}

// advance starts the handlers and requests that are possible. It returns false when the worker has finished.
func (w *worker) advance() bool {
	w.alarm.now = time.Now()
	if err := w.handlers.checkHung(&w.alarm); err != nil {
		w.fail(err)
	}
	isStopping := w.stopping.Err() != nil
	if !isStopping {
		w.expireIsolation()
		w.dispatch()
	}
	for _, q := range w.queues {
		if !isStopping {
			w.releaseStale(q)
		} else if !q.receiving.isInFlight {
			// A receive request in flight would get the released messages back.
			q.buffer.releaseAll()
		}
		w.startSettle(q)
	}
	return !isStopping || w.advanceStop()
}

// dispatch starts handlers and receive requests in priority order.
func (w *worker) dispatch() {
	for _, q := range w.queues {
		for w.handlers.idle > 0 {
			next, isAvailable := q.buffer.take(w.alarm.now)
			if !isAvailable {
				break
			}
			w.handlers.start(q, next)
		}
		if w.isolation != nil {
			if state, isDue := w.takeIsolationRequest(q); isDue {
				w.sendReceive(q, state, 1, false)
			}
			continue
		}
		w.startReceive(q)
		if q.hasBacklog && q.receiving.isInFlight && !w.alarm.isDue(q.receiveSent.Add(maxPriorityWait)) {
			return
		}
		// Messages of the lower queues would only wait until they are stale.
		if w.handlers.idle == 0 && (q.buffer.waiting > 0 || q.hasBacklog && !q.receiving.isInFlight) {
			return
		}
	}
}

// advanceStop reports whether a stopping worker still waits for a handler or a request.
func (w *worker) advanceStop() bool {
	if !w.hasLoggedStop {
		w.hasLoggedStop = true
		w.handlers.logAwaited(w.queues)
	}
	if w.handlers.awaited() > 0 || slices.ContainsFunc(w.queues, func(q *workerQueue) bool { return q.receiving.isInFlight }) {
		return true
	}
	if !w.hasUnconfirmedOutcomes() {
		return false
	}
	if w.flushDeadline.IsZero() {
		w.flushDeadline = w.alarm.now.Add(flushTimeout)
	}
	if !w.alarm.isDue(w.flushDeadline) {
		return true
	}
	w.OnError(fmt.Errorf("altair: no broker confirmed the last outcomes, so their messages may be redelivered (%w)",
		ErrOutcomeUnknown))
	return false
}

func (w *worker) hasUnconfirmedOutcomes() bool {
	return slices.ContainsFunc(w.queues, func(q *workerQueue) bool {
		return q.settling.isInFlight || len(q.settlements.outcomes) > 0
	})
}

func (w *worker) fail(err error) {
	w.fatalErr = cmp.Or(w.fatalErr, err)
	w.stop()
}
