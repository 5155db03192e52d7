package altair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

const (
	// maxLeasesPerRequest is the broker's limit for receiving and for settling.
	maxLeasesPerRequest = 10_000
	// receiveWait is short because a stopping worker awaits its last receive request. Canceling that request would
	// let the messages in transit expire.
	receiveWait      = time.Second
	maxWorkerBackoff = time.Second
	// brokerSwitchBackoff follows a long poll that ended early, which means that the broker is shutting down.
	brokerSwitchBackoff = 100 * time.Millisecond
)

// queueClient sends the requests of one worker. It is immutable.
type queueClient struct {
	client  *Client
	name    string
	path    string
	lease   time.Duration
	isKeyed bool
	decode  bool
}

// leasedDocument is a received message in the broker's JSON format.
type leasedDocument struct {
	messageDocument
	Lease       string
	Attempt     int
	LastAttempt bool `json:"last_attempt"`
}

type receiveResponse struct {
	Messages []leasedDocument
	// IsolateMs is nil in a response with messages only if the broker ignores the worker's status.
	IsolateMs *int64 `json:"isolate_ms"`
}

func (r receiveResponse) isolationTime() time.Duration {
	if r.IsolateMs == nil {
		return 0
	}
	return time.Duration(*r.IsolateMs) * time.Millisecond
}

// openQueue reads the queue's settings. It retries transient errors until ctx is done.
func (c *Client) openQueue(ctx context.Context, name string, o WorkOptions) (*queueClient, error) {
	path := "/queues/" + url.PathEscape(name)
	var queue struct {
		Mode     string
		Settings struct {
			LeaseMs int64 `json:"lease_ms"`
		}
	}
	request := &call{method: http.MethodGet, path: path, result: &queue, isSingleAttempt: true}
	request.isComplete = func() bool { return queue.Mode != "" && queue.Settings.LeaseMs > 0 }
	for attempt := 1; ; attempt++ {
		err := c.send(ctx, request)
		if err == nil {
			break
		}
		// If no address leads to a broker at the start, the configuration is probably wrong.
		var failure *Error
		var noToken *tokenSourceError
		if ctx.Err() != nil || !errors.As(err, &noToken) && !(errors.As(err, &failure) && failure.Retriable) {
			return nil, err
		}
		if attempt == c.brokers.count() {
			o.OnError(err)
		}
		if err := sleep(ctx, retryDelay(err, attempt, maxWorkerBackoff)); err != nil {
			return nil, err
		}
	}
	lease := cmp.Or(o.Lease, max(time.Duration(queue.Settings.LeaseMs)*time.Millisecond, time.Second))
	return &queueClient{
		client: c, name: name, path: path, lease: lease, isKeyed: queue.Mode == "keyed-queue", decode: o.Decode,
	}, nil
}

// receive makes one attempt to lease up to count messages. With inOrder, several can have the same key.
func (q *queueClient) receive(ctx context.Context, status string, count int, inOrder bool, wait time.Duration) (receiveResponse, error) {
	var response receiveResponse
	path := fmt.Sprintf("%s/receive?decode=%t", q.path, q.decode)
	request := &call{method: http.MethodPost, path: path, result: &response, isSingleAttempt: true, wait: wait}
	request.header = http.Header{"Altair-Worker": {status}}
	request.isComplete = func() bool {
		return response.Messages != nil && !slices.ContainsFunc(response.Messages, func(d leasedDocument) bool {
			return d.Lease == "" || !d.isComplete()
		})
	}
	body := object{"max": count, "lease": formatDuration(q.lease), "in_order": inOrder}
	if wait > 0 {
		body["wait"] = formatDuration(wait)
	}
	broker, started := q.client.brokers.current(), time.Now()
	if err := q.client.sendJSON(ctx, request, body); err != nil {
		return receiveResponse{}, err
	}
	if len(response.Messages) == 0 && response.isolationTime() == 0 && time.Since(started) < wait/2 {
		q.client.brokers.failOver(broker)
		return response, sleep(ctx, brokerSwitchBackoff)
	}
	return response, nil
}

// confirmSuspect renews a suspect's lease, because the broker blames it for a crash only if it is known to have arrived.
func (q *queueClient) confirmSuspect(ctx context.Context, token string) {
	ctx, cancel := context.WithTimeout(ctx, q.lease/3)
	defer cancel()
	// The suspect also runs after a failure.
	_, _ = q.settle(ctx, object{"extend": []string{token}, "by": formatDuration(q.lease)})
}

// settle makes one attempt to settle or extend leases, and returns the errors of rejected leases by token. The broker
// reports the rejection of a request's only lease as the error of the request.
func (q *queueClient) settle(ctx context.Context, body object) (map[string]error, error) {
	// A hung broker must leave time to renew the leases on another one.
	ctx, cancel := context.WithTimeout(ctx, max(q.lease/3, 2*time.Second))
	defer cancel()
	var response struct {
		Settled *int
		Refused []struct {
			Lease string
			Error Error
		}
	}
	request := &call{method: http.MethodPost, path: q.path + "/settle", result: &response, isSingleAttempt: true}
	request.isComplete = func() bool { return response.Settled != nil && response.Refused != nil }
	broker := q.client.brokers.current()
	if err := q.client.sendJSON(ctx, request, body); err != nil {
		return nil, err
	}
	rejections := map[string]error{}
	for _, rejected := range response.Refused {
		rejections[rejected.Lease] = &rejected.Error
		// This broker may be stopping or cut off from the partition's leader, and a renewal cannot wait for it.
		if body["extend"] != nil && isTransient(&rejected.Error) {
			q.client.brokers.failOver(broker)
		}
	}
	return rejections, nil
}

// isTransient reports whether a running worker retries a request. All of its requests are safe to repeat, and only a
// broker can tell that an error is permanent.
func isTransient(err error) bool {
	var failure *Error
	return !errors.As(err, &failure) || failure.isForeign || failure.Retriable || !failure.Definite
}

func isAccessDenied(err error) bool {
	var failure *Error
	return errors.As(err, &failure) && (failure.Status == http.StatusUnauthorized || failure.Status == http.StatusForbidden)
}
