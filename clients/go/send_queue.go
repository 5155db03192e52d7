package altair

import (
	"context"
	"errors"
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
	// After this many rejections, which take about 3 s, the broker may be at fault rather than the partition.
	rejectionsPerBroker = 8
	maxRejectionBackoff = time.Second
	maxSequence         = 30_000
	// How long a cluster without shared requests gets separate ones before the client asks again.
	unsupportedDuration = time.Minute
)

// tokenQueue holds the calls with one token, because [Config.TokenSource] can choose a user for each call.
type tokenQueue struct {
	token string
	// batches holds single new calls, and retries of calls that have failed together.
	batches  [][]*produceCall
	inFlight int
	// latest is the latest request, until it has ended.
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
	abandoned map[writeOrderKey][]*produceCall
	// settled holds the calls that have a result, but whose callers have not been woken yet.
	settled          []*produceCall
	unsupportedUntil time.Time
	// isSupported is set once a broker has accepted a shared request.
	isSupported bool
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
	q.addNew(call)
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
	if call.request == nil && !slices.ContainsFunc(call.batch, (*produceCall).isWaiting) {
		q.settleAll(call.batch, nil)
		q.wakeCallers()
		return nil
	}
	for _, key := range call.orderingKeys {
		q.abandoned[key] = append(q.abandoned[key], call)
	}
	failure := Error{Detail: "the call ended before it had a result", Reason: call.ctx.Err().Error(), Retriable: true}
	if call.lastFailure != nil {
		failure = *call.lastFailure
	}
	failure.Definite, failure.cause = false, errors.Join(failure.cause, call.ctx.Err())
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

// addNew queues a call that no attempt has written. It needs the mutex, as do all methods below but flush.
func (q *sendQueue) addNew(call *produceCall) {
	q.releaseProducer(call)
	call.request, call.batch, call.hasUnknownAttempt = nil, []*produceCall{call}, false
	if call.isAbandoned {
		q.settleAll(call.batch, nil)
	} else {
		q.push(call.batch)
	}
}

func (q *sendQueue) push(batch []*produceCall) {
	token := batch[0].token
	if q.byToken[token] == nil {
		q.byToken[token] = &tokenQueue{token: token}
	}
	queue := q.byToken[token]
	queue.batches = append(queue.batches, batch)
	q.scheduleFlush(queue)
}

// retryLater queues calls that have failed together again after a backoff.
func (q *sendQueue) retryLater(broker string, batch []*produceCall, failure *Error) {
	for _, call := range batch {
		call.request, call.batch, call.rejections = nil, batch, call.rejections+1
	}
	if batch[0].rejections == rejectionsPerBroker && failure.Status >= 500 {
		q.client.brokers.leaveImpaired(broker, q.client.isHealthy)
	}
	time.AfterFunc(retryDelay(failure, batch[0].rejections, maxRejectionBackoff), func() {
		q.mutex.Lock()
		defer q.mutex.Unlock()
		q.push(batch)
	})
}

// settleAll gives each call its own error, given the one that has ended its request, if any.
func (q *sendQueue) settleAll(calls []*produceCall, err error) {
	for _, call := range calls {
		q.settle(call, call.finalError(err))
	}
}

func (q *sendQueue) settle(call *produceCall, err error) {
	q.releaseProducer(call)
	call.isSettled, call.err = true, err
	q.settled = append(q.settled, call)
}

func (q *sendQueue) wakeCallers() {
	for _, call := range q.settled {
		q.wake(call)
	}
	q.settled = nil
}

func (q *sendQueue) wake(call *produceCall) {
	q.pendingBytes -= max(len(call.json), minCallBytes)
	for _, key := range call.orderingKeys {
		if others := slices.DeleteFunc(q.abandoned[key], func(other *produceCall) bool { return other == call }); len(others) > 0 {
			q.abandoned[key] = others
		} else {
			delete(q.abandoned, key)
		}
	}
	call.json = nil // A timer can still refer to the call.
	close(call.done)
}

func (q *sendQueue) scheduleFlush(queue *tokenQueue) {
	switch {
	case queue.isFlushing:
	case len(queue.batches) == 0:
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
		request = newSharedRequest(q, calls)
		if slices.ContainsFunc(calls, func(call *produceCall) bool { return call.rejections > 0 }) {
			q.client.counters.retries.Add(1)
		}
		queue.inFlight++
		queue.latest, queue.pacedUntil = request, time.Now().Add(time.Duration(queue.inFlight)*pacing)
	}
	queue.isFlushing, queue.timer = false, nil
	q.scheduleFlush(queue)
	q.mutex.Unlock()
	if request != nil {
		err := request.send()
		q.mutex.Lock()
		defer q.mutex.Unlock()
		request.settleRemaining(err)
		q.endRequest(queue, request)
		q.wakeCallers()
	}
}

// takeCalls removes the oldest calls that fit into one request, and gives the new ones a producer.
func (q *sendQueue) takeCalls(queue *tokenQueue) (calls []*produceCall) {
	var fresh *producer
	for size := 0; len(queue.batches) > 0; queue.batches[0], queue.batches = nil, queue.batches[1:] {
		batch := queue.batches[0]
		if batch[0].isSettled {
			continue
		}
		for _, call := range batch {
			size += len(call.json)
		}
		if len(calls) > 0 && (size > maxRequestBytes || len(calls)+len(batch) > maxRequestMessages) {
			break
		}
		if batch[0].producer == nil {
			if fresh == nil {
				fresh = q.takeProducer()
			}
			batch[0].producer = fresh
			fresh.callCount++
		}
		calls = append(calls, batch...)
	}
	return calls
}

func (q *sendQueue) endRequest(queue *tokenQueue, request *sharedRequest) {
	queue.inFlight--
	if queue.latest == request {
		queue.latest = nil
		if queue.timer != nil && queue.timer.Stop() {
			queue.isFlushing, queue.timer = false, nil
		}
	}
	q.scheduleFlush(queue)
}

// rememberRefusal stops sharing requests for a while, unless only the content of one was refused.
func (q *sendQueue) rememberRefusal(status int) {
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

func (q *sendQueue) releaseProducer(call *produceCall) {
	used := call.producer
	if used == nil {
		return
	}
	call.producer, call.chosenPartition, used.callCount = nil, nil, used.callCount-1
	if used.callCount == 0 && !used.isUnusable && used.sequence < maxSequence {
		used.sequence++
		q.idleProducers = append(q.idleProducers, used)
	}
}
