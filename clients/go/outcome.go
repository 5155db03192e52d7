package altair

import (
	"errors"
	"fmt"
	"time"
)

// maxSentDelay is too long for a retry, but still a valid duration. An invalid one would fail the whole settle request.
const maxSentDelay = 365 * 24 * time.Hour

// Reject returns an error with which a [Handler] dead-letters its message at once. The error can be wrapped, and its
// text is stored with the dead letter. If the queue can neither dead-letter nor discard, the message is retried.
func Reject(cause error) error {
	if cause == nil {
		cause = errors.New("rejected by the handler")
	}
	return &outcomeError{error: cause, action: actionReject}
}

// RetryAfter returns an error with which a [Handler] has its message redelivered after a delay. The error can be
// wrapped. The delivery does not count toward the queue's maximum number of attempts.
func RetryAfter(delay time.Duration) error {
	return &outcomeError{error: fmt.Errorf("retry after %s", delay), action: actionRelease, delay: max(delay, 0)}
}

type outcomeError struct {
	error
	action settleAction
	delay  time.Duration
}

func (e *outcomeError) Unwrap() error { return e.error }

// settleAction names a list of leases in a settle request.
type settleAction string

const (
	actionAcknowledge settleAction = "done"
	actionRelease     settleAction = "release"
	actionFail        settleAction = "failed"
	actionReject      settleAction = "rejected"
	actionExtend      settleAction = "extend"
)

// outcome says how to settle a message. Only actionRelease has a delay.
type outcome struct {
	action settleAction
	delay  time.Duration
	reason string
}

// newOutcome converts the return value of a handler.
func newOutcome(err error) outcome {
	if err == nil {
		return outcome{action: actionAcknowledge}
	}
	// Brokers store 1,000 characters of a reason.
	result := outcome{action: actionFail, reason: fmt.Sprintf("%.1000s", err.Error())}
	var requested *outcomeError
	if errors.As(err, &requested) {
		result.action, result.delay = requested.action, min(requested.delay, maxSentDelay)
	}
	return result
}
