package altair

import (
	"context"
	"strconv"
	"testing"
	"time"

	"altair/clients/go/internal/outcome"
	"altair/clients/go/internal/testcluster"
)

func holdLeases(count int) (*settlementQueue, []*lease) {
	queue := &settlementQueue{leaseDuration: time.Hour, abandon: (*lease).revoke, held: map[*lease]struct{}{}, due: map[*lease]struct{}{}}
	leases := make([]*lease, count)
	for i := range leases {
		leases[i] = &lease{token: strconv.Itoa(i), expires: time.Now().Add(time.Hour)}
		queue.hold(leases[i])
	}
	queue.scheduleRenewals()
	return queue, leases
}

func TestRejectedRenewalCancelsOnlyItsHandler(t *testing.T) {
	queue, leases := holdLeases(2)
	lost, kept := leases[0].openContext(context.Background()), leases[1].openContext(context.Background())
	batch := queue.nextBatch()
	batch.rejections = map[string]error{"0": &Error{Code: ErrLeaseLost, Definite: true}, "1": &Error{Retriable: true}}
	queue.complete(batch)
	if context.Cause(lost) != ErrLeaseLost || kept.Err() != nil {
		t.Fatalf("got the causes %v and %v", context.Cause(lost), context.Cause(kept))
	}
	if retry := queue.nextBatch(); len(retry.settlements) != 1 || retry.settlements[0].lease != leases[1] {
		t.Fatalf("retried %v", retry.body)
	}
}

func TestLateRejectionOfTheOldTokenDoesNotAffectAnAdoptedLease(t *testing.T) {
	queue, leases := holdLeases(1)
	ctx, batch := leases[0].openContext(context.Background()), queue.nextBatch()
	leases[0].tryAdopt(&lease{token: "new", expires: leases[0].expires}, time.Now())
	batch.err = &Error{Code: ErrLeaseLost, Definite: true}
	queue.complete(batch)
	queue.scheduleRenewals()
	if ctx.Err() != nil || queue.nextBatch().settlements[0].token != "new" {
		t.Fatalf("the adopted lease is not renewed (cause: %v)", context.Cause(ctx))
	}
}

func TestCanceledHandlerAdoptsNoLeaseAfterALateRenewal(t *testing.T) {
	l := &lease{expires: time.Now()}
	<-l.openContext(context.Background()).Done()
	l.extend(time.Now().Add(time.Hour))
	if l.tryAdopt(&lease{token: "new", expires: l.expires}, time.Now()) {
		t.Fatal("the lease was adopted")
	}
}

func TestConfirmedRenewalCountsFromWhenItWasSent(t *testing.T) {
	queue, leases := holdLeases(1)
	ctx := leases[0].openContext(context.Background())
	batch := queue.nextBatch()
	batch.created = batch.created.Add(-2 * queue.leaseDuration)
	queue.complete(batch)
	if want := batch.created.Add(queue.leaseDuration); !leases[0].expires.Equal(want) {
		t.Fatalf("the lease expires at %v, want %v", leases[0].expires, want)
	}
	testcluster.WaitFor(t, "the handler's timer to use the new expiry", func() bool { return ctx.Err() != nil })
}

func TestOutcomeBacklogStaysInOrderAndLeavesSpaceForRenewals(t *testing.T) {
	queue, leases := holdLeases(2*maxLeasesPerRequest + 1)
	for _, l := range leases {
		queue.add(l, outcome.Outcome{Action: outcome.Acknowledge})
	}
	failed := queue.nextBatch()
	if len(failed.settlements) != maxLeasesPerRequest || failed.body["extend"] == nil {
		t.Fatalf("the request has %d leases, or no renewal", len(failed.settlements))
	}
	failed.err = &Error{Retriable: true}
	queue.complete(failed)
	for batch := queue.nextBatch(); batch != nil; batch = queue.nextBatch() {
		for _, s := range batch.settlements {
			if s.Action == outcome.Acknowledge && s.lease != popFront(&leases) {
				t.Fatalf("lease %s is out of order", s.lease.token)
			}
		}
		queue.complete(batch)
	}
	if len(leases)+len(queue.held) > 0 {
		t.Fatalf("%d leases were not acknowledged, and %d are held", len(leases), len(queue.held))
	}
}
