package altair

import "sync/atomic"

// Metrics holds the counters of a client, its subscriptions and its workers. They start at 0 and only increase.
type Metrics struct {
	// Requests counts HTTP requests, Retries those that repeated an attempt of the same call, and RequestErrors those
	// that failed.
	Requests, Retries, RequestErrors int64
	// Failovers counts switches to the next broker address.
	Failovers int64
	// MessagesProduced counts acknowledged messages, and MessagesFailed those that failed or have an unknown outcome.
	MessagesProduced, MessagesFailed int64
	// MessagesConsumed counts calls of handlers, including those for redeliveries.
	MessagesConsumed int64
	// Disconnects counts the connections that subscriptions lost.
	Disconnects int64
}

// Metrics returns a snapshot of the client's counters.
func (c *Client) Metrics() Metrics {
	if c.configErr != nil {
		return Metrics{}
	}
	return Metrics{
		Requests:         c.counters.requests.Load(),
		Retries:          c.counters.retries.Load(),
		RequestErrors:    c.counters.requestErrors.Load(),
		Failovers:        c.brokers.failovers.Load(),
		MessagesProduced: c.counters.messagesProduced.Load(),
		MessagesFailed:   c.counters.messagesFailed.Load(),
		MessagesConsumed: c.counters.messagesConsumed.Load(),
		Disconnects:      c.counters.disconnects.Load(),
	}
}

type counters struct {
	requests, retries, requestErrors atomic.Int64
	messagesProduced, messagesFailed atomic.Int64
	messagesConsumed, disconnects    atomic.Int64
}

func (c *counters) countRequest(attempt int, err error) {
	c.requests.Add(1)
	if attempt > 1 {
		c.retries.Add(1)
	}
	if err != nil {
		c.requestErrors.Add(1)
	}
}

func (c *counters) countWrite(err error) {
	if err == nil {
		c.messagesProduced.Add(1)
	} else {
		c.messagesFailed.Add(1)
	}
}
