package altair

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// GetOption changes a lookup by [Client.Get].
type GetOption func(url.Values)

// MinOffset makes a lookup wait until this offset of the key's partition is visible.
func MinOffset(offset int64) GetOption {
	return func(query url.Values) { query.Set("min_offset", strconv.FormatInt(offset, 10)) }
}

// InPartition looks for the key in this partition, instead of the one that the key selects.
func InPartition(partition int32) GetOption {
	return func(query url.Values) { query.Set("partition", strconv.Itoa(int(partition))) }
}

// Decode sets DecodedKey and DecodedValue of a message that was written with a registered schema.
func Decode() GetOption {
	return func(query url.Values) { query.Set("decode", "true") }
}

// Condition makes [Client.Put] or [Client.Delete] fail with [ErrConditionFailed] unless it holds.
type Condition struct{ header, value string }

// IfOffset holds if the key's newest message has this offset.
func IfOffset(offset int64) Condition { return Condition{"If-Match", fmt.Sprintf(`"%d"`, offset)} }

// IfExists holds if the key has a value.
func IfExists() Condition { return Condition{"If-Match", "*"} }

// IfAbsent holds if the key has no value. It applies only to [Client.Put].
func IfAbsent() Condition { return Condition{"If-None-Match", "*"} }

// Get returns the newest message with this key, or fails with [ErrUnknownKey]. The topic needs key_index=true.
func (c *Client) Get(ctx context.Context, topic string, key []byte, options ...GetOption) (Message, error) {
	path, err := keyPath(topic, key, options)
	if err != nil {
		return Message{}, err
	}
	var document messageDocument
	if err := c.getJSON(ctx, path, &document, document.isComplete); err != nil {
		return Message{}, err
	}
	return document.toMessage(), nil
}

// ListKeys iterates over the newest message of each key that starts with prefix, in no particular order. It fetches
// pages as needed, and ends after an error. A key that is written during the listing can appear more than once. The
// topic needs key_index=true. Of the options, only [Decode] applies.
func (c *Client) ListKeys(ctx context.Context, topic string, prefix []byte, options ...GetOption) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		query := keyQuery(options)
		query.Set("limit", "1000")
		if len(prefix) > 0 {
			query.Set("prefix", base64.RawURLEncoding.EncodeToString(prefix))
		}
		for {
			var page struct {
				Keys []messageDocument
				Next string
			}
			path := "/topics/" + url.PathEscape(topic) + "/keys?" + query.Encode()
			if err := c.getJSON(ctx, path, &page, func() bool { return page.Keys != nil }); err != nil {
				yield(Message{}, err)
				return
			}
			for _, item := range page.Keys {
				if !yield(item.toMessage(), nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			query.Set("after", page.Next)
		}
	}
}

// Put sets the value of m.Key in m.Topic, under at most one condition. The topic needs key_index=true. A nil value
// deletes the key.
//
// Unlike [Client.Produce], Put cannot set a timestamp, and it sends message headers as HTTP headers: their keys
// must be lower-case tokens, and their values non-null text without line breaks or surrounding spaces.
func (c *Client) Put(ctx context.Context, m Message, condition ...Condition) (Receipt, error) {
	return c.put(ctx, m, 0, condition)
}

// PutWithTTL is like [Client.Put], but the key counts as absent once ttl has passed. With [IfAbsent], it acquires a
// lock that expires.
func (c *Client) PutWithTTL(ctx context.Context, m Message, ttl time.Duration, condition ...Condition) (Receipt, error) {
	if ttl <= 0 || m.Value == nil {
		return Receipt{}, errors.New("altair: PutWithTTL needs a positive TTL and a value that is not nil")
	}
	return c.put(ctx, m, ttl, condition)
}

func (c *Client) put(ctx context.Context, m Message, ttl time.Duration, condition []Condition) (Receipt, error) {
	path, err := keyPath(m.Topic, m.Key, nil)
	if err != nil {
		return Receipt{}, err
	}
	header, err := putHeaders(m, condition)
	if err != nil {
		return Receipt{}, err
	}
	if ttl > 0 {
		header.Set("Altair-Ttl", formatDuration(ttl))
	}
	var written receiptDocument
	request := &call{
		method: http.MethodPut, path: path, header: header, body: m.Value, result: &written,
		isComplete: written.isComplete, isIdempotent: true, sendsRetryAge: true,
		orderingKeys: produceOptions{}.orderingKeys(m.Topic, m),
	}
	if m.Value == nil {
		request.method = http.MethodDelete
	}
	err = c.send(ctx, request)
	c.counters.countWrite(err)
	if err == nil {
		return written.toReceipt(m.Topic), nil
	}
	// After an attempt with an unknown outcome, a failed IfOffset is still definite, because the key never returns
	// to that offset. The other conditions may hold again by the time the delayed attempt arrives.
	var failure *Error
	if errors.As(err, &failure) && failure.Code == ErrConditionFailed && !failure.Definite {
		if len(condition) == 1 && condition[0].value != "*" {
			failure.Definite = true
		} else {
			failure.Code, failure.Reason = ErrOutcomeUnknown, failure.Detail
			failure.Detail = "the condition failed on a retry, but an earlier attempt may still be applied"
		}
	}
	return Receipt{}, err
}

// Delete writes a tombstone for a key, under at most one condition. Without a condition, it also succeeds if the
// key is absent.
func (c *Client) Delete(ctx context.Context, topic string, key []byte, condition ...Condition) (Receipt, error) {
	return c.Put(ctx, Message{Topic: topic, Key: key}, condition...)
}

func keyPath(topic string, key []byte, options []GetOption) (string, error) {
	if topic == "" || len(key) == 0 {
		return "", errors.New("altair: key lookup needs a topic and a key that is not empty")
	}
	query := keyQuery(options)
	return "/topics/" + url.PathEscape(topic) + "/keys/" + base64.RawURLEncoding.EncodeToString(key) + "?" + query.Encode(), nil
}

func keyQuery(options []GetOption) url.Values {
	query := url.Values{"key_encoding": {"base64url"}}
	for _, option := range options {
		option(query)
	}
	return query
}

func putHeaders(m Message, condition []Condition) (http.Header, error) {
	if len(condition) > 1 {
		return nil, errors.New("altair: a write can have only one condition")
	}
	if !m.Timestamp.IsZero() {
		return nil, errors.New("altair: Put cannot set a timestamp; clear it, or use Produce")
	}
	header := http.Header{"Idempotency-Key": {newIdempotencyKey()}, "Content-Type": {"application/octet-stream"}}
	if len(condition) == 1 && condition[0] != (Condition{}) {
		header.Set(condition[0].header, condition[0].value)
	}
	const tokenCharacters = "abcdefghijklmnopqrstuvwxyz0123456789!#$%&'*+-.^_`|~"
	isControl := func(r rune) bool { return r < ' ' || r == 0x7f }
	for _, h := range m.Headers {
		value := string(h.Value)
		if h.Key == "" || strings.Trim(h.Key, tokenCharacters) != "" ||
			h.Value == nil || strings.ContainsFunc(value, isControl) || strings.Trim(value, " ") != value {
			return nil, fmt.Errorf("altair: Put cannot send the header %q unchanged over HTTP; use Produce", h.Key)
		}
		header.Add("Altair-Header-"+h.Key, value)
	}
	return header, nil
}
