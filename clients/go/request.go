package altair

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"time"
)

const (
	initialBackoff = 50 * time.Millisecond
	maxBackoff     = 2 * time.Second
	probeTimeout   = time.Second
)

// call is one REST request with its retries.
type call struct {
	method, path string
	header       http.Header
	body         []byte
	// result receives the JSON response, unless it is nil.
	result any
	// isComplete reports whether result has the fields that the caller relies on. If not, no broker sent the response.
	isComplete func() bool
	// isIdempotent allows a retry after an attempt with an unknown outcome.
	isIdempotent bool
	// isSingleAttempt leaves retries to the caller.
	isSingleAttempt bool
	// wait is how long the broker may hold the request. It is added to the timeouts.
	wait time.Duration
	// sendsRetryAge tells the broker how long ago the first attempt began.
	sendsRetryAge bool
	// checkResult can fail an attempt that had a successful status, so that it is retried.
	checkResult func() *Error
	// orderingKeys are those of the messages that the request writes.
	orderingKeys []writeOrderKey
	// shared supplies the body of each attempt and reads its response, unless it is nil.
	shared *sharedRequest
	// hadUnknownOutcome is set once an attempt has failed that may have taken effect.
	hadUnknownOutcome bool
	unusable          unusableAddresses
}

// Request calls any operation of the REST API. The path is relative to /api/v1, for example "/groups/billing/lag".
// Unless they are nil, body is sent as JSON and the response is decoded into result. A method other than GET is
// retried only while it is known to have had no effect.
func (c *Client) Request(ctx context.Context, method, path string, body, result any) error {
	if !strings.HasPrefix(path, "/") {
		return fmt.Errorf("altair: the path %q must start with a slash", path)
	}
	return c.sendJSON(ctx, &call{method: method, path: path, result: result, isIdempotent: method == http.MethodGet}, body)
}

// getJSON sends a GET request whose response must satisfy isComplete.
func (c *Client) getJSON(ctx context.Context, path string, result any, isComplete func() bool) error {
	return c.send(ctx, &call{method: http.MethodGet, path: path, result: result, isComplete: isComplete, isIdempotent: true})
}

func (c *Client) sendJSON(ctx context.Context, request *call, body any) error {
	if body != nil {
		var err error
		if request.body, err = json.Marshal(body); err != nil {
			return fmt.Errorf("altair: cannot encode the request: %w", err)
		}
		if request.header == nil {
			request.header = http.Header{}
		}
		request.header.Set("Content-Type", "application/json")
	}
	return c.send(ctx, request)
}

// send repeats a request until it succeeds, fails permanently or times out.
func (c *Client) send(ctx context.Context, request *call) error {
	if c.configErr != nil {
		return c.configErr
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout+request.wait)
	defer cancel()
	if len(request.orderingKeys) > 0 {
		if err := c.queue.awaitAbandoned(ctx, request.orderingKeys); err != nil {
			return err
		}
	}
	return c.sendUntilDone(ctx, request)
}

// sendUntilDone is like send, but only the context limits its time.
func (c *Client) sendUntilDone(ctx context.Context, request *call) (err error) {
	started := time.Now()
	for attempt := 1; ; attempt++ {
		if request.sendsRetryAge && attempt > 1 {
			request.header.Set("Altair-Retry-Age-Ms", strconv.FormatInt(max(time.Since(started).Milliseconds(), 1), 10))
		}
		if request.shared != nil {
			if request.body, err = request.shared.nextBody(); err != nil {
				return err
			}
		}
		broker := c.brokers.current()
		err := c.sendOnce(ctx, broker, request)
		c.counters.countRequest(attempt, err)
		var failure *Error
		if !errors.As(err, &failure) {
			if err != nil && request.hadUnknownOutcome {
				return errors.Join(err, ErrOutcomeUnknown)
			}
			return err
		}
		request.unusable.record(c.brokers, broker, failure)
		if request.shared != nil {
			request.shared.onFailedAttempt(*failure)
		}
		canRetry := failure.Retriable && !request.isSingleAttempt && (request.isIdempotent || failure.Definite)
		request.hadUnknownOutcome = request.hadUnknownOutcome || !failure.Definite
		failure.Definite = !request.hadUnknownOutcome || request.method == http.MethodGet
		delay := c.prepareRetry(broker, failure, attempt)
		if !canRetry {
			return failure
		}
		if err := sleep(ctx, delay); err != nil {
			failure.cause = errors.Join(failure.cause, err)
			return failure
		}
	}
}

func (c *Client) sendOnce(ctx context.Context, broker string, request *call) error {
	// A long poll, or a request that cannot be retried after a timeout, gets all the remaining time.
	if (request.isIdempotent || request.isSingleAttempt) && !strings.Contains(request.path, "wait=") {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.config.AttemptTimeout+request.wait)
		defer cancel()
	}
	outgoing, err := http.NewRequestWithContext(ctx, request.method, broker+"/api/v1"+request.path, bytes.NewReader(request.body))
	if err != nil {
		return fmt.Errorf("altair: invalid request: %w", err)
	}
	if outgoing.Header, err = c.commonHeaders(ctx); err != nil {
		return err
	}
	maps.Copy(outgoing.Header, request.header)
	if outgoing.Header.Get("Idempotency-Key") != "" {
		// net/http would resend this write by itself, and so hide an attempt with an unknown outcome. It cannot
		// resend a body that it cannot rewind.
		outgoing.Body, outgoing.GetBody = io.NopCloser(bytes.NewReader(request.body)), nil
	}
	response, err := c.http.Do(outgoing)
	if err != nil {
		return newNetworkError(broker, err)
	}
	defer response.Body.Close()
	if isImpaired(response) {
		c.brokers.leaveImpaired(broker, c.isHealthy)
	}
	if request.shared != nil && response.StatusCode < 300 {
		c.warnings.log(ctx, request.method, response.Header, nil)
		return request.shared.readResults(broker, response)
	}
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return newNetworkError(broker, err)
	}
	if response.StatusCode >= 300 {
		return newResponseError(broker, response, body)
	}
	c.warnings.log(ctx, request.method, response.Header, body)
	if request.isComplete != nil {
		// The fields of an earlier attempt's response must not complete this one.
		reflect.ValueOf(request.result).Elem().SetZero()
	}
	if request.result != nil && response.StatusCode != http.StatusNoContent {
		err = json.Unmarshal(body, request.result)
	}
	if err != nil || request.isComplete != nil && !request.isComplete() {
		return newUnexpectedResponseError(broker, response.StatusCode, err)
	}
	if request.checkResult != nil {
		if failure := request.checkResult(); failure != nil {
			return failure
		}
	}
	return nil
}

func isImpaired(response *http.Response) bool {
	return response.Header.Get("Altair-Impaired") == "true"
}

// isHealthy reports whether a broker is reachable and not impaired.
func (c *Client) isHealthy(broker string) bool {
	prober := *c.http
	prober.Timeout = probeTimeout
	response, err := prober.Get(broker + "/health/live")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK && !isImpaired(response)
}

// prepareRetry fails over if the broker is at fault, and returns the backoff before the next attempt.
func (c *Client) prepareRetry(broker string, failure *Error, attempt int) time.Duration {
	if errors.Is(failure, context.Canceled) {
		return 0
	}
	if failure.isForeign && failure.Code == ErrConnectionLost {
		// A proxy or firewall that silently dropped this connection has probably dropped the idle ones too.
		c.http.CloseIdleConnections()
	}
	isThrottled := failure.Status == http.StatusTooManyRequests
	if failure.Status == 0 || failure.isForeign && !isThrottled || failure.Retriable && failure.Status >= 500 {
		c.brokers.failOver(broker)
		// Try every broker once before backing off.
		if attempt%c.brokers.count() != 0 {
			return 0
		}
	}
	return retryDelay(failure, attempt, maxBackoff)
}

// retryDelay returns an exponential backoff with jitter, or the delay that the broker asked for if that is longer.
func retryDelay(err error, attempt int, limit time.Duration) time.Duration {
	backoff := min(initialBackoff<<min(attempt-1, 10), limit)
	delay := backoff/2 + rand.N(backoff/2)
	if failure, ok := errors.AsType[*Error](err); ok {
		return max(delay, failure.retryAfter)
	}
	return delay
}

func sleep(ctx context.Context, delay time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(delay):
	}
	return ctx.Err()
}
