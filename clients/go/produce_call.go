package altair

import (
	"context"
	"errors"
)

// errSendSeparately ends a call that was not written, and needs a request of its own.
var errSendSeparately = errors.New("altair: the call cannot share a request")

// produceCall is a call of [Client.Produce]. The mutex of the queue guards the fields below done.
type produceCall struct {
	ctx               context.Context
	json              []byte
	token             string
	orderingKeys      []writeOrderKey
	hasIdempotencyKey bool
	hasPartition      bool
	// done is closed when the call has its result, and no request will send it again.
	done chan struct{}

	receipt receiptDocument
	err     error
	// producer is set from the first attempt until no request will send the message under that identity.
	producer *producer
	// chosenPartition is the one that the broker has chosen for an earlier attempt.
	chosenPartition *int32
	// request is set while the call is in one. Otherwise, batch holds the calls with which it will be sent.
	request                        *sharedRequest
	batch                          []*produceCall
	lastFailure                    *Error
	rejections                     int
	hasUnknownAttempt, isAbandoned bool
	isSettled                      bool
}

// writeOrderKey is a key or an explicit partition of a topic.
type writeOrderKey struct {
	topic, key  string
	isPartition bool
}

// producer identifies the first request of some calls. It is used again when none of them will be retried.
type producer struct {
	id         string
	sequence   int32
	callCount  int
	isUnusable bool
}

func (c *produceCall) recordFailure(failure *Error) {
	c.lastFailure, c.hasUnknownAttempt = failure, c.hasUnknownAttempt || !failure.Definite
}

// finalError returns the call's own error, given the one that has ended its request, if any.
func (c *produceCall) finalError(err error) error {
	var requestFailure *Error
	switch {
	case err == errSendSeparately:
		return err
	case c.lastFailure != nil && (c.isAbandoned || errors.As(err, &requestFailure)):
		failure := *c.lastFailure
		failure.Definite, failure.cause = !c.hasUnknownAttempt, errors.Join(failure.cause, c.ctx.Err())
		return &failure
	case c.isAbandoned:
		return c.ctx.Err()
	case c.hasUnknownAttempt:
		return errors.Join(err, ErrOutcomeUnknown)
	default:
		return err
	}
}

func (c *produceCall) isWaiting() bool { return c != nil && !c.isAbandoned }
