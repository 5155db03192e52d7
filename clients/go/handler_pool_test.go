package altair

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestTimeLimitErrorOmitsZeroUnits(t *testing.T) {
	for _, limit := range []string{"500ms", "10s", "5m", "1m30s", "10m", "2h", "1h10m"} {
		duration, _ := time.ParseDuration(limit)
		if got := timeLimitError(duration).Error(); got != "time limit of "+limit+" exceeded" {
			t.Errorf("%s: got %q", limit, got)
		}
	}
}

func TestPanicNamesItsLocationEvenAfterALongMessage(t *testing.T) {
	pool := newHandlerPool(context.Background(), WorkOptions{Concurrency: 1},
		func(context.Context, QueueMessage) error { panic(strings.Repeat("x", 2000)) })
	pool.run(context.Background(), nil, job{})
	want := regexp.MustCompile(`^panic: x+\n  at \S+ \(handler_pool_test\.go:\d+\)$`)
	if got := (<-pool.results).outcome.Reason; len(got) != 1000 || !want.MatchString(got) {
		t.Errorf("got %q", got)
	}
}

func TestHandlerThatReturnsAtItsDeadlineTimesOutExactlyOnce(t *testing.T) {
	pool := newHandlerPool(context.Background(), WorkOptions{Concurrency: 2, TimeLimit: time.Millisecond},
		func(ctx context.Context, _ QueueMessage) error { <-ctx.Done(); return nil })
	for range 200 {
		pool.run(context.Background(), nil, job{})
		if len(pool.results) != 2 || !(<-pool.results).isTimeout || (<-pool.results).isTimeout {
			t.Fatal("the results are not one timeout and then one return")
		}
	}
}
