package altair

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"altair/clients/go/internal/outcome"
)

// maxLoggedMessages limits the list of messages that a stopping worker logs.
const maxLoggedMessages = 20

// hungTimeout ends a worker whose handlers all keep running after their time limit. Tests shorten it.
var hungTimeout = 30 * time.Second

// handlerPool runs the handlers for all queues of a worker, and enforces their time limit. Only the worker's event
// loop calls its methods, except for run.
type handlerPool struct {
	WorkOptions
	lifetime context.Context
	handle   Handler
	// results gets a result when a handler returns, and one before that if the handler reaches its time limit.
	results chan handlerResult

	// overdue counts the handlers that still run after their time limit. They are not idle.
	idle, overdue           int
	lastReturn, lastOverdue time.Time
}

type handlerResult struct {
	queue *workerQueue
	lease *lease
	// isTimeout is set if the handler has reached its time limit. The fields below are then unset.
	isTimeout bool
	outcome   outcome.Outcome
	err       error
	started   time.Time
	duration  time.Duration
}

func newHandlerPool(lifetime context.Context, o WorkOptions, handle Handler) *handlerPool {
	return &handlerPool{
		WorkOptions: o, lifetime: lifetime, handle: handle,
		results: make(chan handlerResult, 2*o.Concurrency), idle: o.Concurrency,
	}
}

func (p *handlerPool) start(q *workerQueue, next job) {
	p.idle--
	q.client.counters.messagesConsumed.Add(1)
	go p.run(next.lease.openContext(p.lifetime), q, next)
}

func (p *handlerPool) run(ctx context.Context, q *workerQueue, next job) {
	started := time.Now()
	var reportTimeout func()
	var timer *time.Timer
	if p.TimeLimit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, started.Add(p.TimeLimit), ErrTimeLimit)
		defer cancel()
		// The limit needs a timer of its own, because it also applies after a lost lease has canceled the context.
		timeout := handlerResult{queue: q, lease: next.lease, isTimeout: true}
		reportTimeout = sync.OnceFunc(func() { p.results <- timeout })
		timer = time.AfterFunc(p.TimeLimit, reportTimeout)
	}
	outcome.Run(func() error { return p.handle(ctx, next.message) }, func(result outcome.Outcome, err error) {
		duration := time.Since(started)
		// A handler that returns because of its deadline can be faster than the timer.
		if timer != nil && (!timer.Stop() || duration >= p.TimeLimit) {
			reportTimeout()
		}
		p.results <- handlerResult{queue: q, lease: next.lease, outcome: result.WithLocation(), err: err, started: started, duration: duration}
	})
}

func (p *handlerPool) finish(result handlerResult) {
	q, l := result.queue, result.lease
	if result.isTimeout {
		p.failOverdue(q, l)
		return
	}
	p.idle++
	p.lastReturn = result.started.Add(result.duration)
	l.closeContext(nil)
	if l.isOverdue {
		p.overdue--
	} else {
		q.settlements.add(l, result.outcome)
		if result.outcome.Action == outcome.Fail {
			p.OnError(fmt.Errorf("altair: the handler failed for %s: %w", l, result.err))
		}
	}
	q.buffer.finish(l, result.err == nil, result.duration)
}

// failOverdue settles a message at its time limit. The handler keeps its slot and its key until it returns.
func (p *handlerPool) failOverdue(q *workerQueue, l *lease) {
	p.overdue++
	p.lastOverdue, l.isOverdue = time.Now(), true
	l.lastFailure = p.lastOverdue
	err := timeLimitError(p.TimeLimit)
	q.settlements.add(l, outcome.Outcome{Action: outcome.Fail, Reason: err.Error()})
	q.buffer.endRun(l.run)
	p.OnError(fmt.Errorf("altair: the handler failed for %s: %w", l, err))
}

// checkHung returns an error once no handler can be expected to become idle again.
func (p *handlerPool) checkHung(a *alarm) error {
	if p.overdue < p.Concurrency || !a.isDue(p.lastOverdue.Add(hungTimeout)) {
		return nil
	}
	return fmt.Errorf("altair: every handler is hung: %w, and none has returned within another %s",
		timeLimitError(p.TimeLimit), hungTimeout)
}

// isStalled reports whether all handlers are busy with long jobs, so that a prefetched message would have to wait.
func (p *handlerPool) isStalled(now time.Time) bool {
	return p.idle == 0 && now.Sub(p.lastReturn) > maxPrefetchWait
}

// awaited returns the number of handlers that a stop waits for.
func (p *handlerPool) awaited() int { return p.Concurrency - p.idle - p.overdue }

func (p *handlerPool) logAwaited(queues []*workerQueue) {
	for _, q := range queues {
		var messages []string
		for _, l := range q.buffer.running {
			if !l.isOverdue {
				messages = append(messages, l.String())
			}
		}
		if count := len(messages); count > 0 {
			slog.InfoContext(p.lifetime, "queue worker is stopping, and waiting for its running handlers",
				"queue", q.name, "count", count, "messages", strings.Join(messages[:min(count, maxLoggedMessages)], " "))
		}
	}
}

// timeLimitError names the limit that a handler has exceeded, and matches [ErrTimeLimit].
type timeLimitError time.Duration

func (e timeLimitError) Unwrap() error { return ErrTimeLimit }

func (e timeLimitError) Error() string {
	limit := strings.Replace(time.Duration(e).String(), "m0s", "m", 1)
	return "time limit of " + strings.Replace(limit, "h0m", "h", 1) + " exceeded"
}
