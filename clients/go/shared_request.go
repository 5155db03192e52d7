package altair

import (
	"cmp"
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
	sharedRequestPath = "/messages/independent"
	probeBody         = `{"producer_id":"probe","sequence":0,"messages":[null]}`
	maxUnprobedBytes  = 16 << 10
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
		Partition    *int32
		RetryAfterMs int `json:"retry_after_ms"`
	}
	Deferred []int
}

// sharedRequest is one request that several calls share. It is repeated until the broker has responded to each call.
// docs/http.md describes the protocol. The mutex of the queue guards its fields.
type sharedRequest struct {
	queue *sendQueue
	ctx   context.Context
	stop  context.CancelCauseFunc
	// inheritsTrace applies a trace context that a proxy adds to the request.
	inheritsTrace bool
	needsProbe    bool
	// awaited holds, by their index in the current attempt, the calls that have no result yet. The others are nil.
	awaited      []*produceCall
	awaitedCount int
	hasFailures  bool
}

func newSharedRequest(queue *sendQueue, calls []*produceCall) *sharedRequest {
	r := &sharedRequest{queue: queue, awaited: calls, awaitedCount: len(calls), inheritsTrace: len(calls) == 1}
	// The token source gets the values of a caller's context. The request ends when its last call does.
	r.ctx, r.stop = context.WithCancelCause(context.WithoutCancel(calls[0].ctx))
	size := 0
	for _, call := range calls {
		call.request, call.batch, size = r, nil, size+len(call.json)
	}
	r.needsProbe = !queue.isSupported && size > maxUnprobedBytes
	return r
}

func (r *sharedRequest) send() error {
	defer r.stop(nil)
	header := http.Header{"Content-Type": {"application/json"}}
	if r.needsProbe {
		if err := r.probe(header); err != nil {
			return err
		}
	}
	request := &call{method: http.MethodPost, path: sharedRequestPath, header: header, isIdempotent: true, shared: r}
	return r.queue.client.sendUntilDone(r.ctx, request)
}

// probe asks with a small request, because an older broker can reset the connection of a large one for an unknown path.
func (r *sharedRequest) probe(header http.Header) error {
	request := &call{method: http.MethodPost, path: sharedRequestPath, header: header, body: []byte(probeBody), isIdempotent: true}
	err := r.queue.client.sendUntilDone(r.ctx, request)
	if failure, ok := errors.AsType[*Error](err); ok {
		failure.Definite = true
		r.onFailedAttempt(*failure)
	}
	return err
}

// settleRemaining ends the calls that have no result after send has returned err.
func (r *sharedRequest) settleRemaining(err error) {
	r.compact()
	var failure *Error
	if errors.As(err, &failure) && r.canSendSeparately(failure) {
		r.queue.rememberRefusal(failure.Status)
		err = errSendSeparately
	}
	r.queue.settleAll(r.awaited, err)
}

// stopIfAbandoned ends the request if no caller waits for it.
func (r *sharedRequest) stopIfAbandoned(cause error) bool {
	if slices.ContainsFunc(r.awaited, (*produceCall).isWaiting) {
		return false
	}
	r.stop(cause)
	return true
}

func (r *sharedRequest) compact() {
	r.awaited = slices.DeleteFunc(r.awaited, func(call *produceCall) bool { return call == nil })
}

// nextBody keeps an abandoned call, or the broker would not recognize its batch.
func (r *sharedRequest) nextBody() ([]byte, error) {
	r.queue.mutex.Lock()
	defer r.queue.mutex.Unlock()
	if r.stopIfAbandoned(context.Canceled) {
		return nil, context.Canceled
	}
	r.compact()
	last := r.awaited[len(r.awaited)-1]
	body := fmt.Appendf(openObject(nil, last.producer), `"retry":%t,"inherit_trace":%t,"messages":[`,
		r.hasUnknownAttempt(), r.inheritsTrace)
	body = slices.Grow(body, min(len(r.awaited)*(len(last.json)+2), maxRequestBytes))
	for _, call := range r.awaited {
		if call.producer == last.producer {
			body = append(body, call.json...)
		} else {
			body = append(openObject(body, call.producer), call.json[len("{"):]...)
		}
		if call.chosenPartition != nil && !call.hasPartition {
			body = fmt.Appendf(body[:len(body)-len("}")], `,"partition":%d}`, *call.chosenPartition)
		}
		body = append(body, ',')
	}
	return append(body[:len(body)-1], "]}"...), nil
}

// openObject appends the start of a JSON object with the fields of a producer.
func openObject(body []byte, p *producer) []byte {
	return fmt.Appendf(body, `{"producer_id":%q,"sequence":%d,`, p.id, p.sequence)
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
			call.receipt, r.queue.isSupported = written.Receipt, true
			r.queue.settle(call, nil)
		}
	}
	for _, failed := range line.Failed {
		failed.Error.retryAfter = time.Duration(failed.RetryAfterMs) * time.Millisecond
		var batch []*produceCall
		for _, index := range failed.Indexes {
			if call := r.takeAwaited(index, failed.Error.hasBrokerCode()); call != nil {
				batch, call.chosenPartition = append(batch, call), cmp.Or(call.chosenPartition, failed.Partition)
			}
		}
		r.applyFailure(broker, batch, &failed.Error)
	}
	for _, index := range line.Deferred {
		if call := r.takeAwaited(index, true); call != nil {
			r.queue.addNew(call)
		}
	}
	// After a complete response, the callers wait until their next calls can reuse the connection.
	if r.awaitedCount > 0 || isStreamed {
		r.queue.wakeCallers()
	}
}

func (r *sharedRequest) takeAwaited(index int, isValid bool) (call *produceCall) {
	if isValid && index >= 0 && index < len(r.awaited) && r.awaited[index] != nil {
		call, r.awaited[index] = r.awaited[index], nil
		r.awaitedCount--
	}
	return call
}

func (r *sharedRequest) applyFailure(broker string, batch []*produceCall, failure *Error) {
	if !r.hasFailures {
		r.hasFailures = true
		r.queue.client.counters.requestErrors.Add(1)
	}
	for _, call := range batch {
		call.recordFailure(failure)
		// Either an earlier attempt has formed another batch, or a copy of this process uses the same producer ID.
		if failure.Code == ErrIdempotencyKeyReused && !call.hasIdempotencyKey {
			call.hasUnknownAttempt, call.producer.isUnusable = true, true
		}
	}
	if failure.Retriable && slices.ContainsFunc(batch, (*produceCall).isWaiting) {
		r.queue.retryLater(broker, batch, failure)
	} else {
		r.queue.settleAll(batch, failure)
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

func (r *sharedRequest) hasUnknownAttempt() bool {
	return slices.ContainsFunc(r.awaited, func(call *produceCall) bool { return call.hasUnknownAttempt })
}

// canSendSeparately reports whether separate requests may succeed, and cannot write a message twice.
func (r *sharedRequest) canSendSeparately(failure *Error) bool {
	// No attempt can have succeeded in a cluster that lacks the operation.
	if !failure.isForeign && slices.Contains([]int{404, 405, 501}, failure.Status) {
		return true
	}
	return slices.Contains([]int{400, 403, 404, 405, 413}, failure.Status) && !r.hasUnknownAttempt()
}
