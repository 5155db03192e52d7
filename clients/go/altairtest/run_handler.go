// Package altairtest tests queue handlers without a broker.
package altairtest

import (
	"cmp"
	"context"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/outcome"
)

// Action is the way in which a worker settles a message.
type Action string

const (
	// Done acknowledges the message.
	Done = Action(outcome.Acknowledge)
	// Release redelivers the message after a delay, and counts no failure. See [altair.RetryAfter].
	Release = Action(outcome.Release)
	// Failed redelivers the message after the queue's retry backoff, unless it has run out of attempts.
	Failed = Action(outcome.Fail)
	// Rejected dead-letters the message. See [altair.Reject].
	Rejected = Action(outcome.Reject)
)

// Outcome is the settlement that a worker would send to the broker.
type Outcome struct {
	Action Action
	// Delay is set for [Release].
	Delay time.Duration
	// Reason is the text that a dead letter would store, without stack frames. It is set for [Failed] and [Rejected].
	Reason string
	// Err is the error that the handler returned. After a panic, it has the panic's value and stack.
	Err error
}

// RunHandler calls handle once, and classifies its result as [altair.Client.Work] does. The default of m.Attempt is
// 1, and that of m.Timestamp is the current time.
func RunHandler(ctx context.Context, handle altair.Handler, m altair.QueueMessage) Outcome {
	m.Attempt = cmp.Or(m.Attempt, 1)
	if m.Timestamp.IsZero() {
		m.Timestamp = time.Now()
	}
	m.Timestamp = time.UnixMilli(m.Timestamp.UnixMilli())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	finished := make(chan Outcome)
	go outcome.Run(func() error { return handle(ctx, m) }, func(result outcome.Outcome, err error) {
		if result.Action == outcome.Release {
			result.Reason = ""
		}
		finished <- Outcome{Action: Action(result.Action), Delay: result.Delay, Reason: result.Reason, Err: err}
	})
	return <-finished
}

// WithLostLease returns the context that a handler has after its lease was lost.
func WithLostLease(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	cancel(altair.ErrLeaseLost)
	return ctx
}
