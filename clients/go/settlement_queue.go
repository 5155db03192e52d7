package altair

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"altair/clients/go/internal/outcome"
)

// minSettleRetryTime is the least time for which an outcome is retried. After a failover, brokers accept the outcome
// of an old lease if its message has not been redelivered.
const minSettleRetryTime = time.Minute

// settlementQueue batches the outcomes and lease renewals of a worker, for one request at a time. Outcomes stay in
// order, also when they are retried. Only the worker's event loop uses it.
type settlementQueue struct {
	leaseDuration time.Duration
	report        func(error)
	// abandon is called for a lease that is lost or whose outcome is dropped.
	abandon func(*lease)

	outcomes []settlement
	// held has the leases that are neither settled nor abandoned, and due those among them that need a renewal.
	held, due map[*lease]struct{}
}

// settlement is an outcome or a renewal that the broker has not confirmed.
type settlement struct {
	outcome.Outcome
	lease *lease
	// token is the token that was sent for the lease.
	token string
	// deadline ends the retries of an outcome.
	deadline time.Time
	// isRetry is set if an earlier attempt may have taken effect.
	isRetry bool
}

// settleBatch is one settle request and its result.
type settleBatch struct {
	settlements []settlement
	body        object
	created     time.Time

	rejections map[string]error
	err        error
}

func (q *settlementQueue) hold(l *lease) { q.held[l] = struct{}{} }

func (q *settlementQueue) scheduleRenewals() { maps.Copy(q.due, q.held) }

func (q *settlementQueue) add(l *lease, result outcome.Outcome) {
	deadline := time.Now().Add(max(q.leaseDuration, minSettleRetryTime))
	q.outcomes = append(q.outcomes, settlement{Outcome: result, lease: l, deadline: deadline})
}

// nextBatch returns the next request, or nil if there is nothing to send.
func (q *settlementQueue) nextBatch() *settleBatch {
	if len(q.outcomes)+len(q.due) == 0 {
		return nil
	}
	batch := &settleBatch{body: object{}, created: time.Now()}
	maxOutcomes := maxLeasesPerRequest - min(len(q.due), maxLeasesPerRequest/2)
	for len(q.outcomes) > 0 && len(batch.settlements) < maxOutcomes && batch.tryAdd(q.outcomes[0]) {
		delete(q.due, popFront(&q.outcomes).lease)
	}
	for l := range q.due {
		if !batch.tryAdd(settlement{Action: outcome.Extend, lease: l}) {
			break
		}
		batch.body["by"] = formatDuration(q.leaseDuration)
		delete(q.due, l)
	}
	return batch
}

// tryAdd fails if the request is full or would need a second delay or reason.
func (b *settleBatch) tryAdd(s settlement) bool {
	var field string
	var value any
	switch s.Action {
	case outcome.Release:
		field = "after"
		if s.Delay > 0 {
			value = formatDuration(s.Delay)
		}
	case outcome.Fail, outcome.Reject:
		field, value = "reason", s.Reason
	}
	if current, isSet := b.body[field]; isSet && current != value || len(b.settlements) == maxLeasesPerRequest {
		return false
	}
	if field != "" {
		b.body[field] = value
	}
	s.token = s.lease.token
	tokens, _ := b.body[string(s.Action)].([]string)
	b.body[string(s.Action)] = append(tokens, s.token)
	b.settlements = append(b.settlements, s)
	return true
}

// complete applies the result of a request. It returns the number of confirmed outcomes, and one of the transient
// errors.
func (q *settlementQueue) complete(batch *settleBatch) (confirmed int, transient error) {
	var retries []settlement
	for _, s := range batch.settlements {
		err := cmp.Or(batch.err, batch.rejections[s.token])
		if err != nil && isTransient(err) {
			transient = err
		}
		switch {
		case s.token != s.lease.token:
			// The job has adopted a newer lease since this renewal was sent.
		case s.Action == outcome.Extend:
			q.completeRenewal(s.lease, batch.created, err)
		case err == nil:
			confirmed++
			q.forget(s.lease)
		case q.prepareRetry(&s, err):
			retries = append(retries, s)
		default:
			q.forget(s.lease)
			q.abandon(s.lease)
		}
	}
	q.outcomes = slices.Insert(q.outcomes, 0, retries...)
	return confirmed, transient
}

func (q *settlementQueue) completeRenewal(l *lease, sent time.Time, err error) {
	switch {
	case err == nil:
		l.extend(sent.Add(q.leaseDuration))
	case isTransient(err):
		q.due[l] = struct{}{}
	case isLeaseLost(err):
		q.forget(l)
		q.abandon(l)
	default:
		q.report(fmt.Errorf("altair: cannot renew the lease of %s: %w", l, err))
	}
}

// prepareRetry reports whether to send a failed outcome again, and updates it for that attempt.
func (q *settlementQueue) prepareRetry(s *settlement, err error) bool {
	if isTransient(err) && time.Now().Before(s.deadline) {
		s.isRetry = true
		return true
	}
	// Both cases have the intended effect. A broker confirms a repeated acknowledgement, but no other repeated outcome.
	isPlainRelease := s.Action == outcome.Release && s.Delay == 0
	if isPlainRelease || isLeaseLost(err) && s.isRetry && s.Action != outcome.Acknowledge {
		return false
	}
	q.report(fmt.Errorf("altair: cannot settle %s, so it may be redelivered: %w", s.lease, err))
	if isLeaseLost(err) || isTransient(err) || isAccessDenied(err) || s.Action != outcome.Reject && s.Action != outcome.Release {
		return false
	}
	// The queue has no dead-letter topic, or the delay is too long.
	s.Action = outcome.Fail
	return true
}

func (q *settlementQueue) forget(l *lease) {
	delete(q.held, l)
	delete(q.due, l)
}

func isLeaseLost(err error) bool {
	return errors.Is(err, ErrLeaseLost) || errors.Is(err, errUnknownLease)
}
