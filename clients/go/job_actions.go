package altair

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
)

// JobOutcome is the result of [Client.RetryJob] or [Client.CancelWaitingJob].
type JobOutcome string

const (
	// JobRetried means that the job's backoff has ended.
	JobRetried JobOutcome = "retried"
	// JobRedelivered means that the job was finished, and that a copy was written for the queue.
	JobRedelivered JobOutcome = "redelivered"
	// JobRunning means that nothing has changed, because a worker holds the job.
	JobRunning JobOutcome = "running"
	// JobWaiting means that nothing has changed, because the job waits for a worker or for its key.
	JobWaiting JobOutcome = "waiting"
	// JobFinished means that nothing has changed, because the job is finished.
	JobFinished JobOutcome = "finished"
	// JobRetrying means that nothing has changed, because the job has run before and waits for another attempt.
	JobRetrying JobOutcome = "retrying"
	// JobCancelled means that the job is not delivered again.
	JobCancelled JobOutcome = "cancelled"
)

// Position returns the message's position, such as "jobs/5@8". It is empty if the receipt has no offset.
func (r Receipt) Position() string {
	if r.Offset < 0 {
		return ""
	}
	return fmt.Sprintf("%s/%d@%d", r.Topic, r.Partition, r.Offset)
}

// Position returns the position of a consumed message, such as "jobs/5@8".
func (m Message) Position() string {
	return Receipt{Topic: m.Topic, Partition: m.Partition, Offset: m.Offset}.Position()
}

// RetryJob ends a job's backoff, or delivers a finished job again, only to this queue or subscription. Get the
// position from [Receipt.Position] or [Message.Position]. The request is not repeated after an unknown outcome.
func (c *Client) RetryJob(ctx context.Context, queue, position string) (JobOutcome, error) {
	return c.actOnJob(ctx, "retry", queue, position, object{})
}

// RetryUnfinishedJob is like [Client.RetryJob], but leaves a finished job alone.
func (c *Client) RetryUnfinishedJob(ctx context.Context, queue, position string) (JobOutcome, error) {
	return c.actOnJob(ctx, "retry", queue, position, object{"unfinished_only": true})
}

// CancelWaitingJob cancels a job unless it has started. The job is a position, or the [Receipt.ScheduleID] of a delayed
// job, which also works once that is due. It returns [JobCancelled], [JobRunning], [JobRetrying] or [JobFinished].
func (c *Client) CancelWaitingJob(ctx context.Context, queue, job string) (JobOutcome, error) {
	return c.actOnJob(ctx, "cancel", queue, job, object{"waiting_only": true})
}

// CancelJob cancels a job by its position or schedule ID, even if it is running. It returns false if the job was already finished.
func (c *Client) CancelJob(ctx context.Context, queue, position string) (bool, error) {
	outcome, err := c.actOnJob(ctx, "cancel", queue, position, object{})
	return outcome == JobCancelled, err
}

// CancelDelayed cancels the delayed message with this [Receipt.ScheduleID]. It returns false if the message is due,
// already cancelled or unknown.
func (c *Client) CancelDelayed(ctx context.Context, scheduleID string) (bool, error) {
	if scheduleID == "" {
		return false, errors.New("altair: the schedule ID is empty; to cancel a message that is not delayed, call CancelJob")
	}
	var response struct{ Cancelled bool }
	request := &call{method: http.MethodDelete, path: "/schedules/" + url.PathEscape(scheduleID), result: &response}
	request.isComplete = func() bool { return response.Cancelled }
	err := c.send(ctx, request)
	if errors.Is(err, errUnknownSchedule) {
		return false, nil
	}
	return err == nil, err
}

// jobActionDocument is the broker's response to an action on one job.
type jobActionDocument struct {
	Results []struct {
		Outcome JobOutcome
		Error   *Error
	}
}

func (d *jobActionDocument) failure() *Error { return d.Results[0].Error }

func (d *jobActionDocument) isComplete() bool {
	return len(d.Results) == 1 && (d.Results[0].Outcome != "" || d.failure() != nil && d.failure().hasBrokerCode())
}

// actOnJob is not idempotent: a second retry can run the job again, and a second cancellation reports it as finished.
func (c *Client) actOnJob(ctx context.Context, action, queue, position string, body object) (JobOutcome, error) {
	if queue == "" {
		return "", errors.New("altair: the name of the queue is empty")
	}
	if position == "" {
		return "", errors.New("altair: the position is empty; to cancel a delayed message, pass its ScheduleID or call CancelDelayed")
	}
	body["positions"] = []string{position}
	var response jobActionDocument
	request := &call{method: http.MethodPost, path: "/queues/" + url.PathEscape(queue) + "/jobs/" + action, result: &response}
	request.isComplete, request.checkResult = response.isComplete, response.failure
	if err := c.sendJSON(ctx, request, body); err != nil {
		var failure *Error
		if errors.As(err, &failure) && failure.Code == ErrInvalidRequest && failure.Status == http.StatusNotFound {
			failure.Hint, failure.printsHint = "upgrade the brokers to retry or cancel jobs", true
		}
		return "", err
	}
	return response.Results[0].Outcome, nil
}
