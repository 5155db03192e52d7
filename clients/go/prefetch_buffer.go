package altair

import "time"

// maxPrefetchWait is how long a message may wait for a handler before the prefetch window is halved, so that other
// workers get their share.
const maxPrefetchWait = 100 * time.Millisecond

// prefetchBuffer holds a worker's messages until a handler can start them. It keeps the order of each key, and
// decides how many messages to receive. Only the worker's event loop uses it.
type prefetchBuffer struct {
	// release returns a message that no handler has started to the queue.
	release func(*lease)

	// resumed holds runs whose key was just handled, and ready those that have not begun. Both can hold ended runs.
	resumed, ready []*keyRun
	// newest holds the latest unfinished run of each key, and running the lease of the key's running handler.
	newest  map[orderingKey]*keyRun
	running map[orderingKey]*lease
	// waiting counts the messages in all runs.
	waiting int

	// window is the current prefetch size, up to maxWindow. It shrinks at most once per response.
	window, maxWindow int
	hasShrunk         bool
}

// orderingKey identifies messages that are handled one at a time. A message that has no order is identified by its
// own lease token instead of a key.
type orderingKey struct {
	topicPartition
	key, token string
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

func newPrefetchBuffer(maxWindow int, release func(*lease)) *prefetchBuffer {
	return &prefetchBuffer{
		release: release, maxWindow: maxWindow, newest: map[orderingKey]*keyRun{}, running: map[orderingKey]*lease{},
	}
}

// demand returns the number of messages to receive. The idle handlers have nothing that they can start.
func (b *prefetchBuffer) demand(idle int) int {
	if b.waiting <= b.window/2 {
		return idle + b.window - b.waiting
	}
	// Messages that wait behind a slow key must not keep the idle handlers from other keys.
	return idle
}

func (b *prefetchBuffer) grow() { b.window = min(max(1, 2*b.window), b.maxWindow) }

// add buffers the messages of one response.
func (b *prefetchBuffer) add(jobs []job, isKeyed bool) {
	b.hasShrunk = false
	b.waiting += len(jobs)
	runs := map[orderingKey]*keyRun{}
	for _, next := range jobs {
		key := orderingKey{token: next.lease.token}
		if isKeyed && next.message.Key != nil {
			key = orderingKey{topicPartition: next.lease.topicPartition, key: string(next.message.Key)}
		}
		run := runs[key]
		if run == nil {
			run = b.beginRun(key)
			runs[key] = run
		}
		next.lease.run = run
		run.jobs = append(run.jobs, next)
	}
}

// beginRun supersedes the key's earlier run, because a broker delivers a key again only after its leases have ended.
func (b *prefetchBuffer) beginRun(key orderingKey) *keyRun {
	if earlier := b.newest[key]; earlier != nil {
		b.endRun(earlier)
	}
	run := &keyRun{key: key, received: time.Now()}
	b.newest[key] = run
	if running := b.running[key]; running != nil {
		running.revoke()
	} else {
		b.ready = append(b.ready, run)
	}
	return run
}

// take returns the next message that can be started. The caller must call finish when its handler has returned.
func (b *prefetchBuffer) take() (job, bool) {
	for len(b.resumed)+len(b.ready) > 0 {
		runs := &b.resumed
		if len(b.resumed) == 0 {
			runs = &b.ready
		}
		run := popFront(runs)
		if len(run.jobs) == 0 || run.jobs[0].lease.isLost() {
			b.endRun(run)
			continue
		}
		if !b.hasShrunk && time.Since(run.received) > maxPrefetchWait {
			b.window, b.hasShrunk = b.window/2, true
		}
		next := popFront(&run.jobs)
		b.waiting--
		b.running[run.key] = next.lease
		return next, true
	}
	return job{}, false
}

// finish unblocks the key of a handled message. Its run continues only after an acknowledgement.
func (b *prefetchBuffer) finish(handled *lease, isAcknowledged bool) {
	run := handled.run
	delete(b.running, run.key)
	if !isAcknowledged || handled.isLost() || len(run.jobs) == 0 {
		b.endRun(run)
	}
	if next := b.newest[run.key]; next != nil {
		b.resumed = append(b.resumed, next)
	}
}

// endRun releases the messages that remain in a run.
func (b *prefetchBuffer) endRun(run *keyRun) {
	for _, remaining := range run.jobs {
		b.release(remaining.lease)
	}
	b.waiting -= len(run.jobs)
	run.jobs = nil
	if b.newest[run.key] == run {
		delete(b.newest, run.key)
	}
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
