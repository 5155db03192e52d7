package altair

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"
)

const (
	// After this many rejections, which take about 3 s, the broker may be at fault rather than the partition.
	rejectionsPerBroker = 8
	maxRejectionBackoff = time.Second
)

// resultLine is one line of the response to a shared request.
type resultLine struct {
	Written []struct {
		Index   int
		Receipt receiptDocument
	}
	Failed []struct {
		Indexes      []int
		Error        Error
		RetryAfterMs int `json:"retry_after_ms"`
	}
	Deferred []int
}

// sharedRequest is one request that several calls share, with its retries. docs/http.md describes the protocol.
// The mutex of the queue guards its fields.
type sharedRequest struct {
	queue                *sendQueue
	producer             *producer
	ctx                  context.Context
	stop                 context.CancelCauseFunc
	returnsRejectedCalls bool
	// inheritsTrace applies a trace context that a proxy adds to the request.
	inheritsTrace bool
	// calls holds the calls of the current attempt. Those whose request is no longer this one have left.
	calls []*produceCall
	// awaited holds, by their index in the current attempt, the calls that have no result yet.
	awaited      []*produceCall
	awaitedCount int
	// settled holds the calls that have a result, but whose callers have not been woken yet.
	settled     []*produceCall
	backoff     time.Duration
	hasFailures bool
}

func newSharedRequest(queue *sendQueue, producer *producer, calls []*produceCall) *sharedRequest {
	r := &sharedRequest{queue: queue, producer: producer, calls: calls, inheritsTrace: len(calls) == 1}
	// The token source gets the values of a caller's context. The request ends when its last call does.
	r.ctx, r.stop = context.WithCancelCause(context.WithoutCancel(calls[0].ctx))
	for _, call := range calls {
		call.request = r
	}
	return r
}

// run ends when every call has left the request. It calls onResponse after the first response, with the mutex.
func (r *sharedRequest) run(onResponse func()) {
	defer r.stop(nil)
	err := r.send()
	r.queue.mutex.Lock()
	defer r.queue.mutex.Unlock()
	onResponse()
	for err == nil && slices.ContainsFunc(r.calls, r.hasWaitingCaller) {
		r.wakeCallers()
		r.queue.mutex.Unlock()
		if err = sleep(r.ctx, r.backoff); err == nil {
			r.queue.client.counters.retries.Add(1)
			err = r.send()
		}
		r.queue.mutex.Lock()
	}
	r.dropLeftCalls()
	var failure *Error
	if errors.As(err, &failure) && r.canSendSeparately(failure) {
		r.queue.onRefused(failure.Status)
		err = errSendSeparately
	}
	for _, call := range r.calls {
		r.settle(call, call.finalError(err))
	}
	r.queue.returnProducer(r.producer)
	r.wakeCallers()
}

func (r *sharedRequest) send() error {
	header := http.Header{"Content-Type": {"application/json"}}
	request := &call{method: http.MethodPost, path: "/messages/independent", header: header, isIdempotent: true, shared: r}
	return r.queue.client.sendUntilDone(r.ctx, request)
}

// hasWaitingCaller reports whether a call is in the request, and its caller still waits.
func (r *sharedRequest) hasWaitingCaller(call *produceCall) bool {
	return call.request == r && !call.isAbandoned
}

// stopIfAbandoned ends the request if no caller waits for it.
func (r *sharedRequest) stopIfAbandoned(cause error) bool {
	if slices.ContainsFunc(r.calls, r.hasWaitingCaller) {
		return false
	}
	r.stop(cause)
	return true
}

func (r *sharedRequest) dropLeftCalls() {
	r.calls = slices.DeleteFunc(r.calls, func(call *produceCall) bool { return call.request != r })
}

// nextBody keeps an abandoned call that may be stored, or the broker would not recognize its batch.
func (r *sharedRequest) nextBody() ([]byte, error) {
	r.queue.mutex.Lock()
	defer r.queue.mutex.Unlock()
	if r.stopIfAbandoned(context.Canceled) {
		return nil, context.Canceled
	}
	size := 0
	for _, call := range r.calls {
		size += len(call.json) + len(",")
		if call.request == r && call.isAbandoned && !call.hasUnknownAttempt {
			r.settle(call, call.finalError(nil))
		}
	}
	r.dropLeftCalls()
	r.wakeCallers()
	r.awaited, r.awaitedCount, r.backoff, r.hasFailures = slices.Clone(r.calls), len(r.calls), 0, false
	body := fmt.Appendf(nil, `{"producer_id":%q,"sequence":%d,"retry":%t,"inherit_trace":%t,"messages":[`,
		r.producer.id, r.producer.sequence, r.hasUnknownAttempt(), r.inheritsTrace)
	body = slices.Grow(body, size+1)
	for _, call := range r.calls {
		body = append(append(body, call.json...), ',')
	}
	return append(body[:len(body)-1], "]}"...), nil
}

// readResults applies each line of a successful response as it arrives.
func (r *sharedRequest) readResults(broker string, response *http.Response) error {
	for decoder := json.NewDecoder(response.Body); ; {
		var line resultLine
		var syntaxErr *json.SyntaxError
		var typeErr *json.UnmarshalTypeError
		switch err := decoder.Decode(&line); {
		case err == nil:
			r.applyLine(broker, &line, response.ContentLength < 0)
		case r.awaitedCount == 0:
			return nil
		case err == io.EOF:
			return newUnexpectedResponseError(broker, response.StatusCode, nil)
		case errors.As(err, &syntaxErr), errors.As(err, &typeErr):
			return newUnexpectedResponseError(broker, response.StatusCode, err)
		default:
			return newNetworkError(broker, err)
		}
	}
}

func (r *sharedRequest) applyLine(broker string, line *resultLine, isStreamed bool) {
	r.queue.mutex.Lock()
	defer r.queue.mutex.Unlock()
	for _, written := range line.Written {
		if call := r.takeAwaited(written.Index, written.Receipt.isComplete()); call != nil {
			call.receipt = written.Receipt
			r.settle(call, nil)
		}
	}
	for _, failed := range line.Failed {
		failed.Error.retryAfter = time.Duration(failed.RetryAfterMs) * time.Millisecond
		for _, index := range failed.Indexes {
			if call := r.takeAwaited(index, failed.Error.hasBrokerCode()); call != nil {
				r.applyFailure(broker, call, &failed.Error)
			}
		}
	}
	for _, index := range line.Deferred {
		if call := r.takeAwaited(index, true); call != nil {
			call.hasUnknownAttempt = false
			r.returnToQueue(call, 0)
		}
	}
	// After a complete response, the callers wait until their next calls can reuse the connection and the producer.
	if r.awaitedCount > 0 || isStreamed {
		r.wakeCallers()
	}
}

func (r *sharedRequest) takeAwaited(index int, isValid bool) (call *produceCall) {
	if isValid && index >= 0 && index < len(r.awaited) && r.awaited[index] != nil {
		call, r.awaited[index] = r.awaited[index], nil
		r.awaitedCount--
	}
	return call
}

func (r *sharedRequest) applyFailure(broker string, call *produceCall, failure *Error) {
	client := r.queue.client
	if !r.hasFailures {
		r.hasFailures = true
		client.counters.requestErrors.Add(1)
	}
	call.recordFailure(failure)
	if !failure.Retriable {
		// A copy of this process, such as a restored snapshot, may use the same producer ID.
		if failure.Code == ErrIdempotencyKeyReused && !call.hasIdempotencyKey {
			r.producer.isUnusable = true
		}
		r.settle(call, call.finalError(failure))
		return
	}
	r.queue.outageUntil = time.Now().Add(outageDuration)
	call.rejections++
	if call.rejections == rejectionsPerBroker && failure.Status >= 500 {
		client.brokers.leaveImpaired(broker, client.isHealthy)
	}
	backoff := retryDelay(failure, call.rejections, maxRejectionBackoff)
	if r.returnsRejectedCalls && !call.hasUnknownAttempt {
		r.returnToQueue(call, backoff)
	} else {
		r.backoff = max(r.backoff, backoff)
	}
}

func (r *sharedRequest) onFailedAttempt(failure Error) {
	r.queue.mutex.Lock()
	defer r.queue.mutex.Unlock()
	for _, call := range r.awaited {
		if call != nil {
			call.recordFailure(&failure)
		}
	}
}

func (r *sharedRequest) returnToQueue(call *produceCall, backoff time.Duration) {
	if call.isAbandoned {
		r.settle(call, call.finalError(nil))
	} else {
		r.queue.addAfter(call, backoff)
	}
}

func (r *sharedRequest) settle(call *produceCall, err error) {
	call.request, call.isSettled, call.err = nil, true, err
	r.settled = append(r.settled, call)
}

func (r *sharedRequest) wakeCallers() {
	for _, call := range r.settled {
		r.queue.release(call)
	}
	r.settled = nil
}

func (r *sharedRequest) hasUnknownAttempt() bool {
	return slices.ContainsFunc(r.calls, func(call *produceCall) bool { return call.hasUnknownAttempt })
}

// canSendSeparately reports whether separate requests may succeed, and cannot write a message twice.
func (r *sharedRequest) canSendSeparately(failure *Error) bool {
	// No attempt can have succeeded in a cluster that lacks the operation.
	if !failure.isForeign && slices.Contains([]int{404, 405, 501}, failure.Status) {
		return true
	}
	return slices.Contains([]int{400, 403, 404, 405, 413}, failure.Status) && !r.hasUnknownAttempt()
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
