package altair

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"
)

// Message is a record to produce, or a consumed one. Key, Value and header values may hold any bytes. A nil slice
// is null, which differs from an empty one: a nil Value is a tombstone.
type Message struct {
	Topic string
	// Key selects the partition, so messages with the same key stay in order.
	Key     []byte
	Value   []byte
	Headers []Header
	// Timestamp has millisecond precision. When producing, the default is the broker's time.
	Timestamp time.Time

	// Partition and Offset locate a consumed message. They are ignored when producing; see [WithPartition].
	Partition int32
	Offset    int64

	// DecodedKey and DecodedValue are set if decoding was requested, the data was written with a registered schema,
	// and the user may read that schema. They are ignored when producing.
	DecodedKey, DecodedValue *DecodedData `json:",omitempty"`
	// Committer implements [Message.Commit]. It is set only with [Options.ManualCommit].
	Committer interface{ Commit() } `json:"-"`
}

// DecodedData is a key or value that the broker has converted from the format of its schema to JSON.
type DecodedData struct {
	SchemaID int
	JSON     json.RawMessage
}

// Header is a message header. A message can have several headers with the same key.
type Header struct {
	Key   string
	Value []byte
}

// Header returns the value of the last header with this key, and whether there is one.
func (m Message) Header(key string) ([]byte, bool) {
	for _, v := range slices.Backward(m.Headers) {
		if v.Key == key {
			return v.Value, true
		}
	}
	return nil, false
}

// JSON unmarshals the decoded value into target, or the raw value if it was not decoded. A nil value is JSON's null.
func (m Message) JSON(target any) error {
	data := m.Value
	if m.DecodedValue != nil {
		data = m.DecodedValue.JSON
	} else if data == nil {
		data = []byte("null")
	}
	return json.Unmarshal(data, target)
}

// Commit schedules the commit of this message and of all earlier ones in its partition. Any goroutine can call it.
// It has no effect without [Options.ManualCommit], or once the connection that delivered the message has ended.
func (m Message) Commit() {
	if m.Committer != nil {
		m.Committer.Commit()
	}
}

// messageDocument is a consumed message in the broker's JSON format.
type messageDocument struct {
	Topic       string
	Partition   int32
	Offset      int64
	TimestampMs int64 `json:"timestamp_ms"`
	Key         *string
	KeyBase64   []byte `json:"key_base64"`
	valueFields
	Headers []struct {
		Key string
		valueFields
	}
	KeyJSON       json.RawMessage `json:"key_json"`
	KeySchemaID   int             `json:"key_schema_id"`
	ValueJSON     json.RawMessage `json:"value_json"`
	ValueSchemaID int             `json:"value_schema_id"`
}

// valueFields holds a value as text or, if it is not valid UTF-8, as base64.
type valueFields struct {
	Value       *string
	ValueBase64 []byte `json:"value_base64"`
}

func (d *messageDocument) isComplete() bool { return d.Topic != "" }

func (d *messageDocument) toMessage() Message {
	message := Message{
		Topic:     d.Topic,
		Key:       decodeField(d.Key, d.KeyBase64),
		Value:     decodeField(d.Value, d.ValueBase64),
		Timestamp: time.UnixMilli(d.TimestampMs),
		Partition: d.Partition,
		Offset:    d.Offset,
	}
	for _, header := range d.Headers {
		message.Headers = append(message.Headers, Header{header.Key, decodeField(header.Value, header.ValueBase64)})
	}
	if d.KeyJSON != nil {
		message.DecodedKey = &DecodedData{d.KeySchemaID, d.KeyJSON}
	}
	if d.ValueJSON != nil {
		message.DecodedValue = &DecodedData{d.ValueSchemaID, d.ValueJSON}
	}
	return message
}

func decodeField(text *string, binary []byte) []byte {
	if text != nil {
		return []byte(*text)
	}
	return binary
}

// object is a JSON object in a request.
type object map[string]any

// setBytes stores data as null, as text, or in the corresponding base64 field.
func (o object) setBytes(field string, data []byte) {
	switch {
	case data == nil:
		o[field] = nil
	case isCompactInJSON(data):
		o[field] = string(data)
	default:
		o[field+"_base64"] = data
	}
}

// setData stores a key or value: as JSON for the broker to encode if it has a schema, and otherwise as bytes.
func (o object) setData(field string, data []byte, hasSchema bool) error {
	switch {
	case !hasSchema || data == nil:
		o.setBytes(field, data)
	case json.Valid(data):
		o[field] = json.RawMessage(data)
	default:
		return fmt.Errorf("altair: a %s with a schema must be JSON; omit the schema for data that is already encoded", field)
	}
	return nil
}

// formatDuration returns a duration in the broker's syntax. The minimum is 1 ms.
func formatDuration(duration time.Duration) string {
	return fmt.Sprintf("%dms", max(duration.Milliseconds(), 1))
}

// isCompactInJSON reports whether data is text that JSON does not inflate more than base64 would. A large value
// full of six-byte escapes could otherwise exceed the broker's request size limit.
func isCompactInJSON(data []byte) bool {
	escapeBytes := 0
	for _, b := range data {
		if b < ' ' || b == '<' || b == '>' || b == '&' {
			escapeBytes += 5
		} else if b == '"' || b == '\\' {
			escapeBytes++
		}
	}
	return escapeBytes <= len(data)/3 && utf8.Valid(data)
}
