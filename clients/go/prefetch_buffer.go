package altair

import (
	"slices"
	"time"
)

const (
	// maxPrefetchWait is how long a message may wait for a handler before the prefetch window is halved, so that other
	// workers get their share.
	maxPrefetchWait = 100 * time.Millisecond
	// stalePrefetchAge is how long a message may wait for a handler before it is released.
	stalePrefetchAge = time.Second
	// maxBlockedDelay limits the delay of a message that is released because an earlier delivery of its key still runs.
	maxBlockedDelay = 30 * time.Second
	// followerBackoff is how long stale messages limit the requests for several messages of one key.
	followerBackoff = 30 * time.Second
)

// prefetchBuffer holds a worker's messages until a handler can start them. It keeps the order of each key, and
// decides how many messages to receive. Only the worker's event loop uses it.
type prefetchBuffer struct {
	// release returns a message that no handler has started to the queue.
	release func(l *lease, delay time.Duration)

	// resumed holds runs whose key was just handled, and ready those that have not begun. Both can hold ended runs.
	resumed, ready []*keyRun
	// newest holds the latest unfinished run of each key, and running the lease of the key's running handler.
	newest  map[orderingKey]*keyRun
	running map[orderingKey]*lease
	// waiting counts the messages in all runs.
	waiting int
	// oldest is no later than the receipt of any waiting message that can go stale. It is zero if there is none.
	oldest time.Time
	// lastStale is when stale messages were last released.
	lastStale time.Time

	// window is the current prefetch size, up to maxWindow. It shrinks at most once per response.
	window, maxWindow int
	hasShrunk         bool
	concurrency       int
	// meanDuration is the moving average of the handlers' run time, or zero before the first has returned.
	meanDuration time.Duration
}

// orderingKey identifies messages that are handled one at a time. A message that has no order is identified by its
// offset instead of a key, and by its timestamp in case the topic was deleted and created again.
type orderingKey struct {
	topicPartition
	isOrdered           bool
	key                 string
	offset, timestampMs int64
}

// keyRun holds the messages of one response that have the same orderingKey and have not been started.
type keyRun struct {
	key      orderingKey
	jobs     []job
	received time.Time
}

type job struct {
	lease   *lease
	message QueueMessage
}

func newPrefetchBuffer(o WorkOptions, release func(*lease, time.Duration)) *prefetchBuffer {
	return &prefetchBuffer{
		release: release, maxWindow: o.Prefetch, concurrency: o.Concurrency,
		newest: map[orderingKey]*keyRun{}, running: map[orderingKey]*lease{},
	}
}

// demand returns the number of messages to receive. The idle handlers have nothing that they can start.
func (b *prefetchBuffer) demand(idle int) int {
	if window := min(b.window, b.windowLimit()); b.waiting <= window/2 {
		return idle + window - b.waiting
	}
	// Messages that wait behind a slow key must not keep the idle handlers from other keys.
	return idle
}

// windowLimit returns the number of messages that the handlers can start within maxPrefetchWait, at their recent speed.
func (b *prefetchBuffer) windowLimit() int {
	if b.meanDuration == 0 {
		return 0
	}
	return min(b.concurrency*min(int(maxPrefetchWait/b.meanDuration), b.maxWindow), b.maxWindow)
}

func (b *prefetchBuffer) grow() { b.window = min(max(1, 2*b.window), b.windowLimit()) }

// acceptsFollowers reports whether a response of count messages may have several of one key. They run one at a time,
// so with slow handlers they would go stale, and return with the key's next message, again and again.
func (b *prefetchBuffer) acceptsFollowers(count int, now time.Time) bool {
	if b.meanDuration == 0 || b.meanDuration > maxPrefetchWait {
		return false
	}
	return now.Sub(b.lastStale) > followerBackoff || time.Duration(count)*b.meanDuration < stalePrefetchAge/2
}

// add buffers the messages of one response. It calls hold for each lease, unless a running job adopts it.
func (b *prefetchBuffer) add(jobs []job, isKeyed bool, hold func(*lease)) {
	b.hasShrunk = false
	now := time.Now()
	if b.waiting == 0 || b.oldest.IsZero() {
		b.oldest = now
	}
	runs := map[orderingKey]*keyRun{}
	for _, next := range jobs {
		key := orderingKey{topicPartition: next.lease.topicPartition, isOrdered: isKeyed && next.message.Key != nil}
		if key.isOrdered {
			key.key = string(next.message.Key)
		} else {
			key.offset, key.timestampMs = next.lease.offset, next.message.Timestamp.UnixMilli()
			if running := b.running[key]; running != nil && running.tryAdopt(next.lease, now) {
				continue
			}
		}
		hold(next.lease)
		b.waiting++
		run := runs[key]
		if run == nil {
			run = &keyRun{key: key, received: now}
			b.beginRun(run)
			runs[key] = run
		}
		next.lease.run = run
		run.jobs = append(run.jobs, next)
	}
}

// beginRun supersedes the key's earlier run, because a broker delivers a key again only after its leases have ended.
func (b *prefetchBuffer) beginRun(run *keyRun) {
	if earlier := b.newest[run.key]; earlier != nil {
		b.endRun(earlier)
	}
	b.newest[run.key] = run
	if running := b.running[run.key]; running != nil {
		running.revoke()
	} else {
		b.ready = append(b.ready, run)
	}
}

// take returns the next message that can be started. The caller must call finish when its handler has returned.
func (b *prefetchBuffer) take(now time.Time) (job, bool) {
	for len(b.resumed)+len(b.ready) > 0 {
		runs := &b.resumed
		if len(b.resumed) == 0 {
			runs = &b.ready
		}
		run := popFront(runs)
		if len(run.jobs) == 0 || run.jobs[0].lease.isLost(now) {
			b.endRun(run)
			continue
		}
		if !b.hasShrunk && now.Sub(run.received) > maxPrefetchWait {
			b.window, b.hasShrunk = b.window/2, true
		}
		next := popFront(&run.jobs)
		b.waiting--
		b.running[run.key], next.lease.started = next.lease, now
		return next, true
	}
	return job{}, false
}

// finish unblocks the key of a handled message. Its run continues only after an acknowledgement.
func (b *prefetchBuffer) finish(handled *lease, isAcknowledged bool, duration time.Duration) {
	if b.meanDuration > 0 {
		duration = b.meanDuration + (duration-b.meanDuration)/8
	}
	b.meanDuration = max(duration, 1)
	run := handled.run
	delete(b.running, run.key)
	if !isAcknowledged || len(run.jobs) == 0 || handled.isLost(time.Now()) {
		b.endRun(run)
	}
	if next := b.newest[run.key]; next != nil {
		b.resumed = append(b.resumed, next)
	}
}

// endRun releases the messages that remain in a run.
func (b *prefetchBuffer) endRun(run *keyRun) { b.endRunWithDelay(run, 0) }

// endRunWithDelay delays only the first message, because that one blocks the others.
func (b *prefetchBuffer) endRunWithDelay(run *keyRun, delay time.Duration) {
	for _, remaining := range run.jobs {
		b.release(remaining.lease, delay)
		delay = 0
	}
	b.waiting -= len(run.jobs)
	run.jobs = nil
	if b.newest[run.key] == run {
		delete(b.newest, run.key)
	}
}

// blockedDelay returns the release delay of a run that waits for the handler of an earlier delivery, and otherwise
// zero. The broker does not know that this worker still runs the key, and would return the message at once.
func (b *prefetchBuffer) blockedDelay(run *keyRun, now time.Time) time.Duration {
	running := b.running[run.key]
	if running == nil || running.run == run {
		return 0
	}
	return min(time.Second+now.Sub(running.started)/4, maxBlockedDelay)
}

// releaseStale releases the runs that have waited for stalePrefetchAge, and reports whether there were any.
func (b *prefetchBuffer) releaseStale(now time.Time) bool {
	before := b.waiting
	b.oldest = time.Time{}
	for _, run := range b.newest {
		switch {
		case len(run.jobs) == 0:
		case now.Sub(run.received) >= stalePrefetchAge:
			delay := b.blockedDelay(run, now)
			b.endRunWithDelay(run, delay)
			if delay == 0 {
				b.window, b.lastStale = 0, now
			}
		case b.oldest.IsZero() || run.received.Before(b.oldest):
			b.oldest = run.received
		}
	}
	// A queue that higher ones keep from the handlers would otherwise accumulate ended runs.
	b.ready = slices.DeleteFunc(b.ready, func(run *keyRun) bool { return len(run.jobs) == 0 })
	return b.waiting < before
}

func (b *prefetchBuffer) releaseAll() {
	for _, run := range b.newest {
		b.endRun(run)
	}
}

// popFront removes the first element, and clears its slot so that it can be garbage collected.
func popFront[T any](queue *[]T) T {
	first := (*queue)[0]
	clear((*queue)[:1])
	*queue = (*queue)[1:]
	return first
}
