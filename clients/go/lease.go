package altair

import (
	"context"
	"fmt"
	"time"
)

// lease is one delivery of a message to a worker. Only the worker's event loop uses it.
type lease struct {
	token string
	topicPartition
	offset, timestampMs int64
	// run holds the messages that must be handled after this one.
	run *keyRun
	// started is when the handler started, or zero before that.
	started time.Time
	// expires is the local estimate of the lease's end.
	expires time.Time
	// isRevoked is set once the broker has rejected the lease or has delivered its key again.
	isRevoked bool
	// isOverdue is set once the handler has reached its time limit, which fails the message.
	isOverdue bool
	// lastFailure is when the message of an overdue handler was last failed.
	lastFailure time.Time

	// These fields are set while the handler runs.
	handlerContext context.Context
	cancelHandler  context.CancelCauseFunc
	expiryTimer    *time.Timer
}

func (l *lease) String() string { return fmt.Sprintf("%s/%d@%d", l.Topic, l.Partition, l.offset) }

func (l *lease) isLost(now time.Time) bool { return l.isRevoked || now.After(l.expires) }

// isNextInRun reports whether the message is the first that waits in its run. An adopted lease has no run.
func (l *lease) isNextInRun() bool {
	return l.run != nil && len(l.run.jobs) > 0 && l.run.jobs[0].lease == l
}

// openContext returns the handler's context, which is canceled when the lease is lost.
func (l *lease) openContext(parent context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(parent)
	l.handlerContext, l.cancelHandler = ctx, cancel
	l.expiryTimer = time.AfterFunc(time.Until(l.expires), func() { cancel(ErrLeaseLost) })
	return ctx
}

// closeContext cancels the handler's context, if there is one.
func (l *lease) closeContext(cause error) {
	if l.cancelHandler != nil {
		l.expiryTimer.Stop()
		l.cancelHandler(cause)
		l.handlerContext, l.cancelHandler, l.expiryTimer = nil, nil, nil
	}
}

func (l *lease) extend(expires time.Time) {
	l.expires = expires
	if l.expiryTimer != nil {
		l.expiryTimer.Reset(time.Until(expires))
	}
}

// tryAdopt continues a running job with the lease of a redelivery. It fails if the handler may have given up early,
// because its result must then not settle the new lease.
func (l *lease) tryAdopt(redelivery *lease, now time.Time) bool {
	// A late renewal can extend a lease whose context is already canceled.
	if l.isOverdue || l.isLost(now) || l.handlerContext.Err() != nil || !l.expiryTimer.Stop() {
		return false
	}
	l.token = redelivery.token
	l.extend(redelivery.expires)
	return true
}

func (l *lease) revoke() {
	l.isRevoked = true
	l.closeContext(ErrLeaseLost)
}
