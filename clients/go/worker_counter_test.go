package altair

import (
	"context"
	"log/slog"
	"strings"
	"testing"
)

func TestOnlyConcurrentWorkersCauseAWarningAndOnlyOne(t *testing.T) {
	var counter workerCounter
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	counter.add(context.Background(), logger)
	counter.remove()
	for others, want := range []int{0, 1, 1} {
		counter.add(context.Background(), logger)
		if got := strings.Count(log.String(), "another queue worker"); got != want {
			t.Errorf("beside %d workers: got %d warnings, want %d", others, got, want)
		}
	}
}
