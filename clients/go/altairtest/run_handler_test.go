package altairtest_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/altairtest"
)

func TestRunHandlerClassifiesLikeAWorker(t *testing.T) {
	cause := errors.New("no paper")
	for want, handle := range map[altairtest.Outcome]func() error{
		{Action: altairtest.Done}:                                                     func() error { return nil },
		{Action: altairtest.Failed, Reason: "no paper"}:                               func() error { return cause },
		{Action: altairtest.Rejected, Reason: "order: no paper"}:                      func() error { return fmt.Errorf("order: %w", altair.Reject(cause)) },
		{Action: altairtest.Release, Delay: time.Minute}:                              func() error { return altair.RetryAfter(time.Minute) },
		{Action: altairtest.Failed, Reason: "panic: on fire"}:                         func() error { panic("on fire") },
		{Action: altairtest.Failed, Reason: "the goroutine exited without returning"}: func() error { runtime.Goexit(); return nil },
	} {
		handler := func(context.Context, altair.QueueMessage) error { return handle() }
		got := altairtest.RunHandler(context.Background(), handler, altair.QueueMessage{})
		if (got.Err == nil) != (want.Action == altairtest.Done) {
			t.Errorf("%s has the error %v", want.Action, got.Err)
		}
		if got.Err = nil; got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func ExampleRunHandler() {
	charge := func(ctx context.Context, m altair.QueueMessage) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		var order struct{ Cakes int }
		if err := m.JSON(&order); err != nil {
			return altair.Reject(err)
		}
		return altair.RetryAfter(time.Duration(order.Cakes*m.Attempt) * time.Second)
	}
	ctx, order := context.Background(), altair.QueueMessage{Value: []byte(`{"cakes":30}`)}

	outcome := altairtest.RunHandler(ctx, charge, order)
	fmt.Println(outcome.Action, outcome.Delay)
	outcome = altairtest.RunHandler(altairtest.WithLostLease(ctx), charge, order)
	fmt.Println(outcome.Action, errors.Is(outcome.Err, altair.ErrLeaseLost))
	// Output:
	// release 30s
	// failed true
}
