package altair

import (
	"errors"
	"fmt"
	"time"

	"altair/clients/go/internal/outcome"
)

// Reject returns an error with which a [Handler] dead-letters its message at once. The error can be wrapped, and its
// text is stored with the dead letter. If the queue can neither dead-letter nor discard, the message is retried.
func Reject(cause error) error {
	if cause == nil {
		cause = errors.New("rejected by the handler")
	}
	return &outcome.Error{Cause: cause, Action: outcome.Reject}
}

// RetryAfter returns an error with which a [Handler] has its message redelivered after a delay. The error can be
// wrapped. The delivery does not count toward the queue's maximum number of attempts.
func RetryAfter(delay time.Duration) error {
	return &outcome.Error{Cause: fmt.Errorf("retry after %s", delay), Action: outcome.Release, Delay: max(delay, 0)}
}
