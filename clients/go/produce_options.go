package altair

import (
	"cmp"
	"fmt"
	"net/http"
	"time"
	"unicode/utf8"
)

// ProduceOption changes how [Client.Produce] and [Client.ProduceBatch] write.
type ProduceOption func(*produceOptions)

type produceOptions struct {
	idempotencyKey *string
	partition      *int32
	delay, ttl     time.Duration
	deliverAt      time.Time
	isAtomic       bool
	perMessage     func(index int) []ProduceOption

	schema, schemaMessage       string
	keySchema, keySchemaMessage string
}

// WithIdempotencyKey sets the idempotency key of a call. Calls with the same key and messages write
// only once, even from different processes. The key has 1 to 255 visible ASCII characters.
func WithIdempotencyKey(key string) ProduceOption {
	return func(o *produceOptions) { o.idempotencyKey = &key }
}

// WithPartition writes to this partition, instead of the one that the key selects.
func WithPartition(partition int32) ProduceOption {
	return func(o *produceOptions) { o.partition = &partition }
}

// WithDelay makes the messages appear in their topic only after this time.
func WithDelay(delay time.Duration) ProduceOption {
	return func(o *produceOptions) { o.delay = delay }
}

// WithDeliverAt makes the messages appear in their topic only at this time.
func WithDeliverAt(due time.Time) ProduceOption {
	return func(o *produceOptions) { o.deliverAt = due }
}

// WithTTL makes queues and webhooks dead-letter the messages once they are older than ttl.
func WithTTL(ttl time.Duration) ProduceOption {
	return func(o *produceOptions) { o.ttl = ttl }
}

// Atomic writes a batch as a transaction, so consumers see all of its messages or none.
func Atomic() ProduceOption {
	return func(o *produceOptions) { o.isAtomic = true }
}

// WithSchema makes the broker encode each value, which must be JSON or nil, with the latest schema of a subject. A
// value that does not conform fails with [ErrSchemaViolation].
func WithSchema(subject string) ProduceOption {
	return func(o *produceOptions) { o.schema = subject }
}

// WithKeySchema is like [WithSchema], for keys.
func WithKeySchema(subject string) ProduceOption {
	return func(o *produceOptions) { o.keySchema = subject }
}

// WithSchemaMessage selects the Protobuf message type for [WithSchema]. The default is the first in the schema.
func WithSchemaMessage(name string) ProduceOption {
	return func(o *produceOptions) { o.schemaMessage = name }
}

// WithKeySchemaMessage is like [WithSchemaMessage], for keys.
func WithKeySchemaMessage(name string) ProduceOption {
	return func(o *produceOptions) { o.keySchemaMessage = name }
}

// PerMessage adds options for the message with each index in a batch. It ignores [WithIdempotencyKey]
// and [Atomic], which apply only to a whole call.
func PerMessage(options func(index int) []ProduceOption) ProduceOption {
	return func(o *produceOptions) { o.perMessage = options }
}

// forMessage returns the options of the message with this index.
func (o produceOptions) forMessage(index int) produceOptions {
	if o.perMessage == nil {
		return o
	}
	own := o
	for _, option := range o.perMessage(index) {
		option(&own)
	}
	return own
}

// orderingKeys returns the key and the explicit partition of a message, if it has them and is not delayed.
func (o produceOptions) orderingKeys(topic string, m Message) (keys []writeOrderKey) {
	if o.delay > 0 || !o.deliverAt.IsZero() {
		return nil
	}
	if m.Key != nil {
		keys = append(keys, writeOrderKey{topic: topic, key: string(m.Key)})
	}
	if o.partition != nil {
		keys = append(keys, writeOrderKey{topic: topic, key: fmt.Sprint(*o.partition), isPartition: true})
	}
	return keys
}

// idempotencyHeader returns the header of a request that no other call shares.
func (o produceOptions) idempotencyHeader() http.Header {
	if o.idempotencyKey != nil {
		return http.Header{"Idempotency-Key": {*o.idempotencyKey}}
	}
	return http.Header{"Idempotency-Key": {newIdempotencyKey()}}
}

// encode returns a message in the broker's JSON format, without its topic.
func (o produceOptions) encode(m Message) (object, error) {
	body := o.messageFields()
	err := cmp.Or(body.setData("key", m.Key, o.keySchema != ""), body.setData("value", m.Value, o.schema != ""))
	if err != nil {
		return nil, err
	}
	var headers []object
	for _, header := range m.Headers {
		if !utf8.ValidString(header.Key) {
			return nil, fmt.Errorf("altair: the header key %q is not valid UTF-8", header.Key)
		}
		encoded := object{"key": header.Key}
		encoded.setBytes("value", header.Value)
		headers = append(headers, encoded)
	}
	if headers != nil {
		body["headers"] = headers
	}
	if !m.Timestamp.IsZero() {
		body["timestamp_ms"] = m.Timestamp.UnixMilli()
	}
	return body, nil
}

// messageFields returns the fields that the options add to a message.
func (o produceOptions) messageFields() object {
	body := object{}
	if o.partition != nil {
		body["partition"] = *o.partition
	}
	for field, duration := range map[string]time.Duration{"delay": o.delay, "ttl": o.ttl} {
		if duration > 0 {
			body[field] = formatDuration(duration)
		}
	}
	if !o.deliverAt.IsZero() {
		body["deliver_at"] = o.deliverAt.UTC().Format("2006-01-02T15:04:05.000Z")
	}
	for field, name := range map[string]string{
		"schema": o.schema, "schema_message": o.schemaMessage,
		"key_schema": o.keySchema, "key_schema_message": o.keySchemaMessage,
	} {
		if name != "" {
			body[field] = name
		}
	}
	return body
}
