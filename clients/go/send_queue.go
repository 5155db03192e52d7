package altair

import (
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// The limits of one request, unless it has a single larger message. Proxies commonly accept 1 MiB.
	maxRequestBytes    = 256 << 10
	maxRequestMessages = 1000
	// The limit on the JSON of all unfinished Produce calls, and the least that one call counts.
	maxPendingBytes = 512 << 20
	minCallBytes    = 512
	// A request waits for the response to the previous one, but at most this long for each request in flight.
	pacing = 2 * time.Millisecond
	// For this long after a rejection, new requests return their rejected calls to the queue.
	outageDuration = 2 * time.Second
	// How long a cluster without shared requests gets separate ones before the client asks again.
	unsupportedDuration = time.Minute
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
	// done is closed when the call has its result, and no request will send it again.
	done chan struct{}

	receipt receiptDocument
	err     error
	// request is nil while the call waits in the queue.
	request                        *sharedRequest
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

// producer numbers the requests that use it, one at a time.
type producer struct {
	id         string
	sequence   int32
	isUnusable bool
}

// tokenQueue holds the calls with one token, because [Config.TokenSource] can choose a user for each call.
type tokenQueue struct {
	token    string
	calls    []*produceCall
	inFlight int
	// latest is the latest request, until it has a response.
	latest     *sharedRequest
	pacedUntil time.Time
	timer      *time.Timer
	isFlushing bool
}

// sendQueue decides when calls are sent, and which of them share a request. ADR 28 gives the reasons.
type sendQueue struct {
	client        *Client
	mutex         sync.Mutex
	byToken       map[string]*tokenQueue
	idleProducers []*producer
	pendingBytes  int
	// abandoned holds the calls that have returned to their callers, but that a request may still write.
	abandoned                     map[writeOrderKey][]*produceCall
	outageUntil, unsupportedUntil time.Time
}

func newSendQueue(client *Client) *sendQueue {
	return &sendQueue{client: client, byToken: map[string]*tokenQueue{}, abandoned: map[writeOrderKey][]*produceCall{}}
}

// produce waits for the result of a call, or for the end of its context.
func (q *sendQueue) produce(call *produceCall) (receiptDocument, error) {
	if err := q.admit(call); err != nil {
		return receiptDocument{}, err
	}
	select {
	case <-call.done:
	case <-call.ctx.Done():
		if err := q.abandon(call); err != nil {
			return receiptDocument{}, err
		}
		<-call.done
	}
	return call.receipt, call.err
}

func (q *sendQueue) admit(call *produceCall) error {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if time.Now().Before(q.unsupportedUntil) {
		return errSendSeparately
	}
	if q.pendingBytes >= maxPendingBytes {
		return &Error{
			Code: ErrBufferFull, Detail: "the client already holds 512 MiB of unfinished Produce calls",
			Hint: "wait for earlier calls before making more", Retriable: true, Definite: true,
		}
	}
	q.pendingBytes += max(len(call.json), minCallBytes)
	q.add(call)
	return nil
}

// abandon returns the error of a call whose context has ended, or nil if its result is about to arrive.
func (q *sendQueue) abandon(call *produceCall) error {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if call.isSettled {
		return nil
	}
	call.isAbandoned = true
	if call.request != nil && call.request.stopIfAbandoned(call.ctx.Err()) {
		return nil
	}
	failure := Error{Detail: "the call ended before it had a result", Reason: call.ctx.Err().Error(), Retriable: true}
	if call.lastFailure != nil {
		failure = *call.lastFailure
	}
	failure.Definite, failure.cause = call.request == nil, errors.Join(failure.cause, call.ctx.Err())
	if call.request != nil {
		for _, key := range call.orderingKeys {
			q.abandoned[key] = append(q.abandoned[key], call)
		}
	}
	return &failure
}

// awaitAbandoned keeps a write from overtaking an earlier call that was cancelled, but is still being retried.
func (q *sendQueue) awaitAbandoned(ctx context.Context, keys []writeOrderKey) error {
	var earlier []*produceCall
	q.mutex.Lock()
	for _, key := range keys {
		earlier = append(earlier, q.abandoned[key]...)
	}
	q.mutex.Unlock()
	for _, call := range earlier {
		select {
		case <-call.done:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// add needs the mutex, as do all methods below but flush.
func (q *sendQueue) add(call *produceCall) {
	queue := q.byToken[call.token]
	if queue == nil {
		queue = &tokenQueue{token: call.token}
		q.byToken[call.token] = queue
	}
	queue.calls = append(queue.calls, call)
	q.scheduleFlush(queue)
}

// addAfter returns a call from its request to the queue.
func (q *sendQueue) addAfter(call *produceCall, backoff time.Duration) {
	call.request = nil
	time.AfterFunc(backoff, func() {
		q.mutex.Lock()
		defer q.mutex.Unlock()
		q.add(call)
	})
}

// release wakes the caller of a call that has its result.
func (q *sendQueue) release(call *produceCall) {
	q.pendingBytes -= max(len(call.json), minCallBytes)
	for _, key := range call.orderingKeys {
		if others := slices.DeleteFunc(q.abandoned[key], func(other *produceCall) bool { return other == call }); len(others) > 0 {
			q.abandoned[key] = others
		} else {
			delete(q.abandoned, key)
		}
	}
	close(call.done)
}

func (q *sendQueue) scheduleFlush(queue *tokenQueue) {
	switch {
	case queue.isFlushing:
	case len(queue.calls) == 0:
		if queue.inFlight == 0 {
			delete(q.byToken, queue.token)
		}
	case queue.latest == nil:
		queue.isFlushing = true
		go q.flush(queue)
	default:
		queue.isFlushing = true
		queue.timer = time.AfterFunc(time.Until(queue.pacedUntil), func() { q.flush(queue) })
	}
}

func (q *sendQueue) flush(queue *tokenQueue) {
	q.mutex.Lock()
	var request *sharedRequest
	if calls := q.takeCalls(queue); len(calls) > 0 {
		request = newSharedRequest(q, q.takeProducer(), calls)
		request.returnsRejectedCalls = time.Now().Before(q.outageUntil)
		queue.inFlight++
		queue.latest, queue.pacedUntil = request, time.Now().Add(time.Duration(queue.inFlight)*pacing)
	}
	queue.isFlushing, queue.timer = false, nil
	q.scheduleFlush(queue)
	q.mutex.Unlock()
	if request != nil {
		request.run(func() { q.onResponse(queue, request) })
	}
}

// takeCalls removes the oldest calls that fit into one request.
func (q *sendQueue) takeCalls(queue *tokenQueue) (calls []*produceCall) {
	for size := 0; len(queue.calls) > 0 && len(calls) < maxRequestMessages; {
		call := queue.calls[0]
		if len(calls) > 0 && size+len(call.json) > maxRequestBytes {
			break
		}
		queue.calls[0] = nil
		queue.calls = queue.calls[1:]
		if call.isAbandoned {
			q.release(call)
		} else {
			calls, size = append(calls, call), size+len(call.json)
		}
	}
	return calls
}

func (q *sendQueue) onResponse(queue *tokenQueue, request *sharedRequest) {
	queue.inFlight--
	if queue.latest == request {
		queue.latest = nil
		if queue.timer != nil && queue.timer.Stop() {
			queue.isFlushing, queue.timer = false, nil
		}
	}
	q.scheduleFlush(queue)
}

func (q *sendQueue) onRefused(status int) {
	if status != http.StatusBadRequest && status != http.StatusRequestEntityTooLarge {
		q.unsupportedUntil = time.Now().Add(unsupportedDuration)
	}
}

func (q *sendQueue) takeProducer() *producer {
	if last := len(q.idleProducers) - 1; last >= 0 {
		idle := q.idleProducers[last]
		q.idleProducers = q.idleProducers[:last]
		return idle
	}
	return &producer{id: randomID()}
}

func (q *sendQueue) returnProducer(used *producer) {
	if !used.isUnusable && used.sequence < math.MaxInt32 {
		used.sequence++
		q.idleProducers = append(q.idleProducers, used)
	}
}
