package altair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"
)

// NoPrefetch is the value of [WorkOptions.Prefetch] with which a worker receives messages only for idle handlers.
const NoPrefetch = -1

// ErrTimeLimit is the [context.Cause] of a handler's context at [WorkOptions.TimeLimit]. The errors that report an
// exceeded limit match it.
var ErrTimeLimit = errors.New("altair: time limit exceeded")

// WorkOptions holds the settings of [Client.Work]. Either Queue or Queues is required.
type WorkOptions struct {
	// Queue is the name of an existing queue.
	Queue string
	// Queues names several queues that share the handlers, from the highest priority to the lowest. An idle handler
	// takes a message from the first queue that has one, so a lower queue can starve.
	Queues []string
	// Concurrency is the maximum number of handlers that run at once, up to 10,000. The default is 1.
	Concurrency int
	// Lease is the visibility timeout, from 1 s to 12 h: the time after which the messages of a dead worker are
	// redelivered. A handler can run for longer. The default is the queue's setting.
	Lease time.Duration
	// TimeLimit is how long a handler may run, at least 1 ms. At the limit, its message fails and its context ends with
	// the cause [ErrTimeLimit]. Its later result is ignored, but it keeps its slot and its key until it returns. If such
	// handlers fill every slot for 30 s, Work returns an error. The default is no limit.
	TimeLimit time.Duration
	// Prefetch limits the messages that the worker requests in addition to those for idle handlers, up to 10,000. The
	// worker prefetches only what its handlers can start soon, and releases messages that have waited for about a
	// second. The limit applies to each queue. The default is 1,000. See also [NoPrefetch].
	Prefetch int
	// Decode sets DecodedKey and DecodedValue of messages that were written with a registered schema.
	Decode bool
	// OnError is called for errors that do not stop the worker, such as a failed handler or an unreachable cluster. It
	// runs on the goroutine that called Work, and must not block. The default logs a warning with [log/slog].
	OnError func(error)
}

// QueueMessage is a message that is leased to a worker.
type QueueMessage struct {
	Message
	// Attempt is the number of times that the message has been delivered, including this time.
	Attempt int
	// LastAttempt is true if the message has failed before, and one more failure uses up the queue's attempts.
	LastAttempt bool
	// Queue is the name of the queue that delivered the message.
	Queue string
}

// Handler processes a queue message. Returning nil acknowledges the message. After an error or a panic, the message
// is redelivered after the queue's retry backoff, until it runs out of attempts. See also [Reject] and [RetryAfter].
//
// The context has the values of the context of [Client.Work], but stopping the worker does not cancel it. It is
// canceled with the [context.Cause] [ErrLeaseLost] once another worker may have received the message, and with
// [ErrTimeLimit] at the time limit.
type Handler func(context.Context, QueueMessage) error

// Work calls handle for the messages of a queue, and renews their leases meanwhile. In a keyed queue, messages with
// the same key are handled one at a time, in order. Delivery is at-least-once.
//
// When ctx is done, Work releases the prefetched messages, waits for the running handlers, sends their outcomes and
// returns nil. After a permanent error, such as a deleted queue or revoked credentials, it stops in the same way and
// returns that error. It does not wait for handlers that have exceeded their time limit. It retries transient errors
// indefinitely, on another broker if possible. Once the worker has started, every error that does not come from a
// broker is transient.
func (c *Client) Work(ctx context.Context, o WorkOptions, handle Handler) error {
	if err := cmp.Or(c.configErr, o.validate()); err != nil {
		return err
	}
	if handle == nil {
		return errors.New("altair: a worker needs a handler")
	}
	o.Concurrency = cmp.Or(o.Concurrency, 1)
	o.Prefetch = max(cmp.Or(o.Prefetch, 1000), 0)
	names := o.queueNames()
	if o.OnError == nil {
		label := strings.Join(names, ",")
		o.OnError = func(err error) { slog.WarnContext(ctx, "queue worker error", "queue", label, "error", err) }
	}
	var queues []*queueClient
	for _, name := range names {
		queue, err := c.openQueue(ctx, name, o)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return withModeHint(err, "to join a consumer group, call Client.Subscribe instead of Client.Work")
		}
		queues = append(queues, queue)
	}
	return runWorker(ctx, queues, o, handle)
}

func (o WorkOptions) queueNames() []string {
	if len(o.Queues) > 0 {
		return o.Queues
	}
	return []string{o.Queue}
}

func (o WorkOptions) validate() error {
	for i, name := range o.Queues {
		if slices.Contains(o.Queues[:i], name) {
			return fmt.Errorf("altair: Queues lists %q twice", name)
		}
	}
	switch {
	case o.Queue != "" && len(o.Queues) > 0:
		return errors.New("altair: set only one of Queue and Queues")
	case slices.Contains(o.queueNames(), ""):
		return errors.New("altair: a worker needs the name of a queue in Queue, or names that are not empty in Queues")
	case o.TimeLimit != 0 && o.TimeLimit < time.Millisecond:
		return fmt.Errorf("altair: TimeLimit must be at least 1 ms, or 0 for no limit, but is %s", o.TimeLimit)
	case o.Concurrency < 0 || o.Concurrency > maxLeasesPerRequest:
		return errors.New("altair: Concurrency must be from 1 to 10,000")
	case o.Prefetch < NoPrefetch || o.Prefetch > maxLeasesPerRequest:
		return errors.New("altair: Prefetch must be from 1 to 10,000, or NoPrefetch")
	case o.Lease != 0 && (o.Lease < time.Second || o.Lease > 12*time.Hour):
		return errors.New("altair: Lease must be from 1 s to 12 h")
	}
	return nil
}
