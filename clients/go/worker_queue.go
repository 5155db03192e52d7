package altair

import (
	"time"

	"altair/clients/go/internal/outcome"
)

// maxQueuedOutcomes stops a worker from receiving while the brokers do not confirm its outcomes.
const maxQueuedOutcomes = 20_000

// workerQueue is a worker's state for one of its queues: the messages, the leases and the requests. Only the
// worker's event loop uses it.
type workerQueue struct {
	*queueClient
	buffer      *prefetchBuffer
	settlements *settlementQueue

	receiving, settling      requestState
	receiveSent, nextRenewal time.Time
	// reportedState is the state in the latest receive request.
	reportedState workerState
	// hasBacklog is set if the next receive request will probably return messages at once.
	hasBacklog bool
}

type receiveResult struct {
	receiveResponse
	queue     *workerQueue
	requested int
	arrived   time.Time
	err       error
}

type settleResult struct {
	queue *workerQueue
	batch *settleBatch
}

// requestState allows one request of a kind at a time, with a backoff after a failure.
type requestState struct {
	isInFlight bool
	failures   int
	backoffEnd time.Time
}

func (r *requestState) canSend(a *alarm) bool { return !r.isInFlight && a.isDue(r.backoffEnd) }

// finish starts a backoff after an error. The limit also applies to a delay that the response asked for.
func (r *requestState) finish(err error, limit time.Duration) {
	r.isInFlight = false
	if err == nil {
		r.failures = 0
		return
	}
	r.failures++
	r.backoffEnd = time.Now().Add(min(retryDelay(err, r.failures, maxWorkerBackoff), limit))
}

func newWorkerQueue(client *queueClient, o WorkOptions) *workerQueue {
	q := &workerQueue{queueClient: client, hasBacklog: true}
	q.buffer = newPrefetchBuffer(o, func(l *lease, delay time.Duration) {
		q.settlements.add(l, outcome.Outcome{Action: outcome.Release, Delay: delay})
	})
	q.settlements = &settlementQueue{
		leaseDuration: client.lease, report: o.OnError, abandon: q.abandon,
		held: map[*lease]struct{}{}, due: map[*lease]struct{}{},
	}
	return q
}

// abandon notifies the handler of a message that will be redelivered, and releases the later messages of its key.
func (q *workerQueue) abandon(l *lease) {
	l.revoke()
	q.buffer.endRun(l.run)
}

func (q *workerQueue) isReceiving(state workerState) bool {
	return q.receiving.isInFlight && q.reportedState == state
}

func (w *worker) startReceive(q *workerQueue) {
	if !q.receiving.canSend(&w.alarm) || w.holdsLastAttempt() && !w.alarm.isDue(w.pausedUntil) {
		return
	}
	count := min(q.buffer.demand(w.handlers.idle), maxLeasesPerRequest)
	if count <= 0 || len(q.settlements.outcomes) >= maxQueuedOutcomes || w.handlers.isStalled(w.alarm.now) {
		return
	}
	w.sendReceive(q, stateWorking, count, q.isKeyed && q.buffer.acceptsFollowers(count, w.alarm.now))
}

func (w *worker) sendReceive(q *workerQueue, state workerState, count int, inOrder bool) {
	q.receiving.isInFlight, q.receiveSent, q.reportedState = true, w.alarm.now, state
	status, wait := w.formatStatus(state), receiveWait
	if state != stateWorking {
		wait = 0
	}
	go func() {
		response, err := q.receive(w.lifetime, status, count, inOrder, wait)
		arrived := time.Now()
		if state == stateEmpty && len(response.Messages) > 0 {
			q.confirmSuspect(w.lifetime, response.Messages[0].Lease)
		}
		w.received <- receiveResult{receiveResponse: response, queue: q, requested: count, arrived: arrived, err: err}
	}()
}

func (w *worker) finishReceive(result receiveResult) {
	q := result.queue
	q.receiving.finish(result.err, time.Minute)
	if result.err != nil && !isTransient(result.err) {
		w.fail(result.err)
	} else if q.receiving.failures == q.client.brokers.count() {
		// An outage is reported once, and only if a failover does not help.
		w.OnError(result.err)
	}
	w.updateIsolation(result)
	isOrdinary := q.reportedState == stateWorking && result.isolationTime() == 0
	// A backlog can build up during an isolation.
	q.hasBacklog = !isOrdinary || len(result.Messages) >= result.requested
	if isOrdinary && 2*len(result.Messages) >= result.requested && w.handlers.idle > 0 {
		q.buffer.grow()
	}
	jobs := make([]job, 0, len(result.Messages))
	for _, document := range result.Messages {
		l := &lease{
			token: document.Lease, topicPartition: topicPartition{document.Topic, document.Partition},
			offset: document.Offset, timestampMs: document.TimestampMs, expires: result.arrived.Add(q.lease),
		}
		jobs = append(jobs, job{l, QueueMessage{
			Message: document.toMessage(), Attempt: document.Attempt, LastAttempt: document.LastAttempt, Queue: q.name,
		}})
	}
	q.buffer.add(jobs, q.isKeyed, q.settlements.hold)
	q.failOverdueRedeliveries(jobs, w.TimeLimit, result.arrived)
	if result.IsolateMs == nil && len(jobs) > 0 && jobs[0].message.LastAttempt && jobs[0].lease.isNextInRun() {
		w.guardLastAttempt(q, jobs[0].lease, result.arrived)
	}
}

// failOverdueRedeliveries fails the message of an overdue handler again, at most once per time limit, so that it uses
// up its attempts.
func (q *workerQueue) failOverdueRedeliveries(jobs []job, limit time.Duration, now time.Time) {
	for _, next := range jobs {
		l := next.lease
		if !l.isNextInRun() {
			continue
		}
		running := q.buffer.running[l.run.key]
		if running != nil && running.isOverdue && now.Sub(running.lastFailure) >= limit &&
			running.offset == l.offset && running.timestampMs == l.timestampMs {
			running.lastFailure = now
			popFront(&l.run.jobs)
			q.buffer.waiting--
			q.settlements.add(l, outcome.Outcome{Action: outcome.Fail, Reason: "the handler still runs after its time limit"})
			q.buffer.endRun(l.run)
		}
	}
}

// releaseStale gives other workers the messages that no handler has started in time.
func (w *worker) releaseStale(q *workerQueue) {
	for q.buffer.waiting > 0 && !q.buffer.oldest.IsZero() {
		deadline := q.buffer.oldest.Add(stalePrefetchAge)
		if q.receiving.isInFlight && w.handlers.idle == 0 {
			// That request would get the released messages back, and it ends soon.
			deadline = deadline.Add(receiveWait)
		}
		if !w.alarm.isDue(deadline) {
			return
		}
		// The broker blocks released messages whose key is busy, and only those wait beside an idle handler.
		if q.buffer.releaseStale(w.alarm.now) && w.handlers.idle == 0 {
			q.hasBacklog = true
		}
	}
}

func (w *worker) startSettle(q *workerQueue) {
	for w.alarm.isDue(q.nextRenewal) {
		q.settlements.scheduleRenewals()
		q.nextRenewal = w.alarm.now.Add(q.lease / 3)
	}
	if !q.settling.canSend(&w.alarm) {
		return
	}
	if batch := q.settlements.nextBatch(); batch != nil {
		q.settling.isInFlight = true
		go func() {
			batch.rejections, batch.err = q.settle(w.lifetime, batch.body)
			w.settled <- settleResult{q, batch}
		}()
	}
}

func (w *worker) finishSettle(result settleResult) {
	q, batch := result.queue, result.batch
	if isAccessDenied(batch.err) && !isTransient(batch.err) {
		w.fail(batch.err)
	}
	confirmed, transient := q.settlements.complete(batch)
	if confirmed > 0 {
		w.flushDeadline = time.Time{}
	}
	if batch.err == nil {
		// One unavailable partition must not delay the renewals of the others by a growing backoff.
		q.settling.failures = 0
	}
	// A failed renewal gets several more attempts before its lease expires.
	q.settling.finish(transient, q.lease/10)
}
