package altair

import (
	"context"
	"log/slog"
	"sync/atomic"
)

var processWorkers workerCounter

// workerCounter warns once if workers share a process, because neither can then run a job alone.
type workerCounter struct {
	running   atomic.Int64
	hasWarned atomic.Bool
}

func (c *workerCounter) add(ctx context.Context, logger *slog.Logger) {
	if c.running.Add(1) > 1 && !c.hasWarned.Swap(true) {
		logger.WarnContext(ctx, "another queue worker runs in this process, so a job can be dead-lettered for a crash that "+
			"the other worker caused; use one worker with several queues, or one process per worker")
	}
}

func (c *workerCounter) remove() { c.running.Add(-1) }
