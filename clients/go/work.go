package altair

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"
)

// NoPrefetch is the value of [WorkOptions.Prefetch] with which a worker receives messages only for idle handlers.
const NoPrefetch = -1

// WorkOptions holds the settings of [Client.Work]. Only Queue is required.
type WorkOptions struct {
	// Queue is the name of an existing queue.
	Queue string
	// Concurrency is the maximum number of handlers that run at once, up to 10,000. The default is 1.
	Concurrency int
	// Lease is the visibility timeout, from 1 s to 12 h: the time after which the messages of a dead worker are
	// redelivered. A handler can run for longer. The default is the queue's setting.
	Lease time.Duration
	// Prefetch limits the messages that the worker requests in addition to those for idle handlers, up to 10,000. The
	// worker prefetches only what its handlers can start soon. The default is 1,000. See also [NoPrefetch].
	Prefetch int
	// Decode sets DecodedKey and DecodedValue of messages that were written with a registered schema.
	Decode bool
	// OnError is called for errors that do not stop the worker, such as a failed handler or an unreachable broker. It
	// runs on the goroutine that called Work, and must not block. The default logs a warning with [log/slog].
	OnError func(error)
}

// QueueMessage is a message that is leased to a worker.
type QueueMessage struct {
	Message
	// Attempt is the number of times that the message has been delivered, including this time.
	Attempt int
}

// Handler processes a queue message. Returning nil acknowledges the message. After an error or a panic, the message
// is redelivered after the queue's retry backoff, until it runs out of attempts. See also [Reject] and [RetryAfter].
//
// The context has the values of the context of [Client.Work], but stopping the worker does not cancel it. It is
// canceled with the [context.Cause] [ErrLeaseLost] once another worker may have received the message.
type Handler func(context.Context, QueueMessage) error

// Work calls handle for the messages of a queue, and renews their leases meanwhile. In a keyed queue, messages with
// the same key are handled one at a time, in order. Delivery is at-least-once.
//
// When ctx is done, Work releases the prefetched messages, waits for the running handlers, sends their outcomes and
// returns nil. After a permanent error, such as a deleted queue or revoked credentials, it stops in the same way and
// returns that error. It retries transient errors without a time limit, on another broker if possible.
func (c *Client) Work(ctx context.Context, o WorkOptions, handle Handler) error {
	if err := cmp.Or(c.configErr, o.validate()); err != nil {
		return err
	}
	if handle == nil {
		return errors.New("altair: a worker needs a handler")
	}
	o.Concurrency = cmp.Or(o.Concurrency, 1)
	o.Prefetch = max(cmp.Or(o.Prefetch, 1000), 0)
	if o.OnError == nil {
		o.OnError = func(err error) { slog.WarnContext(ctx, "queue worker error", "queue", o.Queue, "error", err) }
	}
	queue, err := c.openQueue(ctx, o)
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return withModeHint(err, "to join a consumer group, call Client.Subscribe instead of Client.Work")
	}
	return runWorker(ctx, queue, o, handle)
}

func (o WorkOptions) validate() error {
	switch {
	case o.Queue == "":
		return errors.New("altair: a worker needs the name of a queue")
	case o.Concurrency < 0 || o.Concurrency > maxLeasesPerRequest:
		return errors.New("altair: Concurrency must be from 1 to 10,000")
	case o.Prefetch < NoPrefetch || o.Prefetch > maxLeasesPerRequest:
		return errors.New("altair: Prefetch must be from 1 to 10,000, or NoPrefetch")
	case o.Lease != 0 && (o.Lease < time.Second || o.Lease > 12*time.Hour):
		return errors.New("altair: Lease must be from 1 s to 12 h")
	}
	return nil
}
