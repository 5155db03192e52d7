package altair_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestJobActions(t *testing.T) {
	t.Parallel()
	broker := testcluster.Start(t, 1).URLs[0]
	client, ctx := altair.New(broker), testContext(t)

	t.Run("retry and cancel", func(t *testing.T) {
		queue := createQueue(t, client, "jobs", nil)
		job, err := client.Produce(ctx, altair.Message{Topic: "jobs"})
		must(t, err)
		var received struct{ Messages []struct{ Lease string } }
		must(t, client.Request(ctx, "POST", "/queues/jobs/receive", fields{"wait": "20s"}, &received))
		release := fields{"release": []string{received.Messages[0].Lease}, "after": "1h"}
		must(t, client.Request(ctx, "POST", "/queues/jobs/settle", release, nil))

		wantEqual(t, fmt.Sprintln(client.RetryJob(ctx, "jobs", job.Position())), "retried <nil>\n")
		queue.wantAvailable(0)
		wantEqual(t, fmt.Sprint(client.CancelJob(ctx, "jobs", job.Position())), "true <nil>")
		wantEqual(t, fmt.Sprint(client.CancelJob(ctx, "jobs", "jobs/0@0")), "false <nil>")
		wantEqual(t, fmt.Sprintln(client.RetryUnfinishedJob(ctx, "jobs", job.Position())), "finished <nil>\n")
		wantEqual(t, fmt.Sprintln(client.RetryJob(ctx, "jobs", job.Position())), "redelivered <nil>\n")
		queue.wantAvailable(1)
		_, err = client.CancelJob(ctx, "jobs", altair.Message{Topic: "jobs", Offset: 99}.Position())
		wantError(t, err, altair.Code("ALT-4001"))

		_, err = altair.New(startLossyProxy(t, broker, func() {})).RetryJob(ctx, "jobs", job.Position())
		wantError(t, err, altair.ErrOutcomeUnknown)
		wantEqual(t, storedCount(t, client, "jobs"), 3)
	})

	t.Run("only waiting jobs", func(t *testing.T) {
		createTopic(t, client, "parcels", 1)
		must(t, client.Request(ctx, "POST", "/queues", fields{"name": "packing", "topics": []string{"parcels"}, "lease": "1h"}, nil))
		cancel := func(job string) altair.JobOutcome {
			outcome, err := client.CancelWaitingJob(ctx, "packing", job)
			must(t, err)
			return outcome
		}
		schedule := func(delay time.Duration) string {
			receipts, err := client.ProduceBatch(ctx, "parcels", make([]altair.Message, 1), altair.WithDelay(delay))
			must(t, err)
			return receipts[0].ScheduleID
		}
		running := schedule(time.Millisecond)
		must(t, client.Request(ctx, "POST", "/queues/packing/receive", fields{"wait": "20s"}, nil))
		wantEqual(t, cancel(running), altair.JobRunning)
		waiting, err := client.Produce(ctx, altair.Message{Topic: "parcels"})
		must(t, err)
		for _, job := range []string{waiting.Position(), schedule(time.Millisecond), schedule(time.Hour)} {
			wantEqual(t, cancel(job), altair.JobCancelled)
		}
		wantEqual(t, cancel(waiting.Position()), altair.JobFinished)
	})

	t.Run("delayed", func(t *testing.T) {
		createTopic(t, client, "reminders", 1)
		reminders, err := client.ProduceBatch(ctx, "reminders", make([]altair.Message, 2), altair.WithDelay(time.Hour))
		must(t, err)
		_, err = client.CancelJob(ctx, "jobs", reminders[0].Position())
		wantEqual(t, strings.Contains(fmt.Sprint(err), "CancelDelayed"), true)
		wantEqual(t, fmt.Sprint(client.CancelDelayed(ctx, reminders[0].ScheduleID)), "true <nil>")
		wantEqual(t, fmt.Sprint(client.CancelDelayed(ctx, reminders[0].ScheduleID)), "false <nil>")

		_, err = altair.New(startLossyProxy(t, broker, func() {})).CancelDelayed(ctx, reminders[1].ScheduleID)
		wantError(t, err, altair.ErrOutcomeUnknown)
	})
}
