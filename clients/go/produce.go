package altair

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
)

// Receipt confirms that a message is on disk on a majority of its replicas.
type Receipt struct {
	Topic string
	// Partition is -1 for a delayed message.
	Partition int32
	// Offset is -1 for a delayed message, and for a duplicate of an atomic batch.
	Offset int64
	// Duplicate is true if an earlier attempt with the same idempotency key had already written the message.
	Duplicate bool
	// ScheduleID identifies a delayed message.
	ScheduleID string
	// InMemory is true if the broker stores messages in memory, and loses them when it exits.
	InMemory bool
}

// Result is the outcome for one message of a batch. The Receipt is valid if Err is nil.
type Result struct {
	Receipt
	Err error
}

// Produce writes a message to m.Topic. Transient failures are retried without creating duplicates. Concurrent calls
// share requests, and their order is undefined. If ctx ends after the message was sent, it may still be written.
func (c *Client) Produce(ctx context.Context, m Message, options ...ProduceOption) (Receipt, error) {
	settings, err := applyProduceOptions(options)
	if err != nil {
		return Receipt{}, err
	}
	own := settings.forMessage(0)
	body, err := own.encode(m)
	if err = cmp.Or(err, c.configErr); err != nil {
		return Receipt{}, err
	}
	body["topic"] = m.Topic
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	written, err := c.produceShared(ctx, body, settings.idempotencyKey, own.orderingKeys(m.Topic, m))
	if err == errSendSeparately {
		written, err = c.produceSeparately(ctx, body, settings.idempotencyHeader())
	}
	c.counters.countWrite(err)
	if err != nil {
		return Receipt{}, err
	}
	return written.toReceipt(m.Topic), nil
}

func (c *Client) produceShared(ctx context.Context, body object, idempotencyKey *string, keys []writeOrderKey) (none receiptDocument, err error) {
	if err = c.queue.awaitAbandoned(ctx, keys); err != nil {
		return none, err
	}
	call := &produceCall{ctx: ctx, orderingKeys: keys, hasIdempotencyKey: idempotencyKey != nil, done: make(chan struct{})}
	_, call.hasPartition = body["partition"]
	if call.hasIdempotencyKey {
		body = maps.Clone(body)
		body["idempotency_key"] = *idempotencyKey
	}
	if call.json, err = json.Marshal(body); err != nil {
		return none, fmt.Errorf("altair: cannot encode the request: %w", err)
	}
	if c.config.TokenSource != nil {
		if call.token, err = c.config.TokenSource(ctx); err != nil {
			return none, &tokenSourceError{err}
		}
	}
	return c.queue.produce(call)
}

// produceSeparately writes through the operation that every broker version has.
func (c *Client) produceSeparately(ctx context.Context, body object, header http.Header) (written receiptDocument, err error) {
	request := &call{method: http.MethodPost, path: "/messages", header: header, result: &written, isIdempotent: true}
	request.isComplete = written.isComplete
	err = c.sendJSON(ctx, request, body)
	return written, err
}

// ProduceBatch writes up to 20,000 messages to a topic in one request, and returns a result for each in the same
// order. Transient failures are retried without creating duplicates.
//
// The error is nil only if every message was written. If only some were, the results say which, and the error is
// that of the first failed message. If the whole request failed, every result has that error.
func (c *Client) ProduceBatch(ctx context.Context, topic string, messages []Message, options ...ProduceOption) ([]Result, error) {
	results := make([]Result, len(messages))
	if len(messages) == 0 {
		return results, nil
	}
	latest, err := c.sendBatch(ctx, topic, messages, options)
	var firstErr error
	for i := range results {
		switch {
		case latest == nil:
			results[i].Err = err
		case latest[i].Error == nil:
			results[i].Receipt = latest[i].toReceipt(topic)
		case latest[i].Error.Retriable:
			// The error of the call covers the later attempts too.
			results[i].Err = err
		default:
			results[i].Err = latest[i].Error
		}
		c.counters.countWrite(results[i].Err)
		firstErr = cmp.Or(firstErr, results[i].Err)
	}
	return results, firstErr
}

// sendBatch returns the best known outcome of each message, or nil if no attempt wrote anything.
func (c *Client) sendBatch(ctx context.Context, topic string, messages []Message, options []ProduceOption) ([]receiptDocument, error) {
	settings, err := applyProduceOptions(options)
	if err != nil {
		return nil, err
	}
	encoded := make([]object, len(messages))
	var keys []writeOrderKey
	for i, message := range messages {
		if message.Topic != "" && message.Topic != topic {
			return nil, fmt.Errorf("altair: message %d has the topic %q, but the batch is for %q", i, message.Topic, topic)
		}
		own := settings.forMessage(i)
		keys = append(keys, own.orderingKeys(topic, message)...)
		if encoded[i], err = own.encode(message); err != nil {
			return nil, err
		}
	}
	var response struct{ Results []receiptDocument }
	var outcomes []receiptDocument
	request := &call{
		method: http.MethodPost, path: "/messages/batch", header: settings.idempotencyHeader(), result: &response,
		isIdempotent: true, orderingKeys: keys,
	}
	request.isComplete = func() bool {
		return len(response.Results) == len(messages) && !slices.ContainsFunc(response.Results, func(d receiptDocument) bool {
			return !d.isComplete() && (d.Error == nil || !d.Error.hasBrokerCode())
		})
	}
	// When a partially written batch is retried, the broker writes only the messages that are still missing.
	request.checkResult = func() (transient *Error) {
		attempt := response.Results
		for i := range attempt {
			failure := attempt[i].Error
			if outcomes != nil && outcomes[i].Error == nil {
				attempt[i] = outcomes[i]
			} else if failure != nil {
				failure.Definite = failure.Definite && !request.hadUnknownOutcome
				if failure.Retriable && (transient == nil || !failure.Definite) {
					transient = failure
				}
			}
		}
		outcomes = attempt
		return transient
	}
	body := object{"topic": topic, "atomic": settings.isAtomic, "messages": encoded}
	err = c.sendJSON(ctx, request, body)
	return outcomes, err
}

func applyProduceOptions(options []ProduceOption) (settings produceOptions, err error) {
	for _, option := range options {
		option(&settings)
	}
	if key := settings.idempotencyKey; key != nil && (*key == "" || !isVisibleASCII(*key)) {
		err = errors.New("altair: an idempotency key must consist of visible ASCII characters")
	}
	return settings, err
}

// newIdempotencyKey returns a key whose prefix tells the broker that it must not evict the keys of applications.
func newIdempotencyKey() string {
	return "altair-sdk:" + randomID()
}

func randomID() string {
	var key [16]byte
	if _, err := rand.Read(key[:]); err != nil {
		panic(err) // A predictable key could make the broker drop a message as a duplicate.
	}
	return hex.EncodeToString(key[:])
}

// receiptDocument is the broker's result for one written message.
type receiptDocument struct {
	Partition  *int32
	Offset     *int64
	Duplicate  *bool
	ScheduleID string `json:"schedule_id"`
	InMemory   bool   `json:"in_memory"`
	Error      *Error
}

// isComplete reports whether the document confirms a write. A delayed message has no partition yet.
func (d *receiptDocument) isComplete() bool {
	return d.Duplicate != nil && (d.Partition != nil || d.ScheduleID != "" || *d.Duplicate)
}

// toReceipt converts a complete document.
func (d receiptDocument) toReceipt(topic string) Receipt {
	receipt := Receipt{
		Topic: topic, Partition: -1, Offset: -1, Duplicate: *d.Duplicate, ScheduleID: d.ScheduleID, InMemory: d.InMemory,
	}
	if d.Partition != nil {
		receipt.Partition = *d.Partition
	}
	if d.Offset != nil {
		receipt.Offset = *d.Offset
	}
	return receipt
}
