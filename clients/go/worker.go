package altair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

const (
	// maxQueuedOutcomes stops a worker from receiving while the brokers do not confirm its outcomes.
	maxQueuedOutcomes = 20_000
	// flushTimeout is how long a stopped worker waits for a broker to confirm any of the remaining outcomes.
	flushTimeout = 10 * time.Second
)

// worker is the event loop of one call to [Client.Work]. The loop owns all mutable state. Each handler and request
// runs on its own goroutine, which sends exactly one result to a channel that has capacity for it.
type worker struct {
	WorkOptions
	queue       *queueClient
	handle      Handler
	buffer      *prefetchBuffer
	settlements *settlementQueue

	// stopping is done once the worker starts no more handlers. Handlers and requests use lifetime, which outlasts it.
	stopping, lifetime context.Context
	stop               context.CancelFunc
	fatalErr           error

	idleHandlers int
	handled      chan handlerResult
	received     chan receiveResult
	settled      chan *settleBatch

	receiving, settling requestState
	// flushDeadline is set while only outcomes remain to be sent.
	flushDeadline <-chan time.Time
}

type handlerResult struct {
	lease   *lease
	outcome outcome
	err     error
}

type receiveResult struct {
	requested int
	messages  []leasedDocument
	arrived   time.Time
	err       error
}

// requestState allows one request of a kind at a time, with a backoff after a failure.
type requestState struct {
	isInFlight bool
	failures   int
	backoff    <-chan time.Time
}

func (r *requestState) canSend() bool { return !r.isInFlight && r.backoff == nil }

func (r *requestState) finish(err error) {
	r.isInFlight = false
	if err == nil {
		r.failures = 0
		return
	}
	r.failures++
	r.backoff = time.After(retryDelay(err, r.failures, maxWorkerBackoff))
}

func runWorker(ctx context.Context, queue *queueClient, o WorkOptions, handle Handler) error {
	stopping, stop := context.WithCancel(ctx)
	defer stop()
	lifetime, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	w := &worker{
		WorkOptions: o, queue: queue, handle: handle, stopping: stopping, stop: stop, lifetime: lifetime,
		idleHandlers: o.Concurrency, handled: make(chan handlerResult, o.Concurrency),
		received: make(chan receiveResult, 1), settled: make(chan *settleBatch, 1),
	}
	w.buffer = newPrefetchBuffer(o.Prefetch, func(l *lease) { w.settlements.add(l, outcome{action: actionRelease}) })
	w.settlements = &settlementQueue{
		leaseDuration: queue.lease, report: o.OnError, abandon: w.abandon,
		held: map[*lease]struct{}{}, due: map[*lease]struct{}{},
	}
	w.run()
	if w.settling.isInFlight {
		abort()
		<-w.settled
	}
	return w.fatalErr
}

func (w *worker) run() {
	renewals := time.NewTicker(w.queue.lease / 3)
	defer renewals.Stop()
	for stopRequested := w.stopping.Done(); w.advance(); {
		select {
		case <-stopRequested:
			stopRequested = nil
		case result := <-w.handled:
			w.finishHandler(result)
		case result := <-w.received:
			w.finishReceive(result)
		case batch := <-w.settled:
			w.finishSettle(batch)
		case <-renewals.C:
			w.settlements.scheduleRenewals()
		case <-w.receiving.backoff:
			w.receiving.backoff = nil
		case <-w.settling.backoff:
			w.settling.backoff = nil
		case <-w.flushDeadline:
			w.OnError(fmt.Errorf("altair: no broker confirmed the last outcomes, so their messages may be redelivered (%w)",
				ErrOutcomeUnknown))
			return
		}
	}
}

// advance starts the handlers and requests that are possible. It returns false when the worker has finished.
func (w *worker) advance() bool {
	isStopping := w.stopping.Err() != nil
	if !isStopping {
		w.startHandlers()
		w.startReceive()
	} else if !w.receiving.isInFlight {
		// A receive request in flight would get the released messages back.
		w.buffer.releaseAll()
	}
	w.startSettle()
	if !isStopping || w.receiving.isInFlight || w.idleHandlers < w.Concurrency {
		return true
	}
	if w.flushDeadline == nil {
		w.flushDeadline = time.After(flushTimeout)
	}
	return w.settling.isInFlight || len(w.settlements.outcomes) > 0
}

func (w *worker) startHandlers() {
	for ; w.idleHandlers > 0; w.idleHandlers-- {
		next, isAvailable := w.buffer.take()
		if !isAvailable {
			return
		}
		w.queue.client.counters.messagesConsumed.Add(1)
		go w.runHandler(next.lease.openContext(w.lifetime), next)
	}
}

// runHandler sends a result even if the handler panics or calls runtime.Goexit.
func (w *worker) runHandler(ctx context.Context, next job) {
	result := handlerResult{lease: next.lease}
	defer func() {
		if value := recover(); value != nil {
			// The stack is for the application's log, not for the dead letter.
			err := fmt.Errorf("panic: %v", value)
			result.outcome, result.err = newOutcome(err), fmt.Errorf("%w\n%s", err, debug.Stack())
		} else if result.outcome.action == "" {
			result.err = errors.New("the goroutine exited without returning")
			result.outcome = newOutcome(result.err)
		}
		w.handled <- result
	}()
	result.err = w.handle(ctx, next.message)
	result.outcome = newOutcome(result.err)
}

func (w *worker) finishHandler(result handlerResult) {
	w.idleHandlers++
	result.lease.closeContext(nil)
	w.settlements.add(result.lease, result.outcome)
	w.buffer.finish(result.lease, result.err == nil)
	if result.outcome.action == actionFail {
		w.OnError(fmt.Errorf("altair: the handler failed for %s: %w", result.lease, result.err))
	}
}

func (w *worker) startReceive() {
	count := min(w.buffer.demand(w.idleHandlers), maxLeasesPerRequest)
	if count <= 0 || !w.receiving.canSend() || len(w.settlements.outcomes) >= maxQueuedOutcomes {
		return
	}
	w.receiving.isInFlight = true
	go func() {
		messages, err := w.queue.receive(w.lifetime, count)
		w.received <- receiveResult{requested: count, messages: messages, arrived: time.Now(), err: err}
	}()
}

func (w *worker) finishReceive(result receiveResult) {
	w.receiving.finish(result.err)
	if result.err != nil && !isTransient(result.err) {
		w.fail(result.err)
	} else if w.receiving.failures == 1 {
		w.OnError(result.err)
	}
	if 2*len(result.messages) >= result.requested && w.idleHandlers > 0 {
		w.buffer.grow()
	}
	jobs := make([]job, len(result.messages))
	for i, document := range result.messages {
		l := &lease{
			token: document.Lease, topicPartition: topicPartition{document.Topic, document.Partition},
			offset: document.Offset, expires: result.arrived.Add(w.queue.lease),
		}
		w.settlements.hold(l)
		jobs[i] = job{l, QueueMessage{document.toMessage(), document.Attempt}}
	}
	w.buffer.add(jobs, w.queue.isKeyed)
}

func (w *worker) startSettle() {
	if !w.settling.canSend() {
		return
	}
	if batch := w.settlements.nextBatch(); batch != nil {
		w.settling.isInFlight = true
		go func() {
			batch.rejections, batch.err = w.queue.settle(w.lifetime, batch.body)
			w.settled <- batch
		}()
	}
}

func (w *worker) finishSettle(batch *settleBatch) {
	if isAccessDenied(batch.err) && !isTransient(batch.err) {
		w.fail(batch.err)
	}
	confirmed, transient := w.settlements.complete(batch)
	if confirmed > 0 {
		w.flushDeadline = nil
	}
	if batch.err == nil {
		// One unavailable partition must not delay the renewals of the others by a growing backoff.
		w.settling.failures = 0
	}
	w.settling.finish(transient)
}

// abandon notifies the handler of a message that will be redelivered, and releases the later messages of its key.
func (w *worker) abandon(l *lease) {
	l.revoke()
	w.buffer.endRun(l.run)
}

func (w *worker) fail(err error) {
	w.fatalErr = cmp.Or(w.fatalErr, err)
	w.stop()
}
