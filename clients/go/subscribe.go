package altair

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strings"
	"time"
)

// Options selects the messages that [Client.Subscribe] delivers. Only Topics is required. The callbacks run on the
// goroutine that called Subscribe.
type Options struct {
	// Topics are topic names. One can be a pattern: orders.* matches one more name segment, orders.> one or more.
	Topics []string
	// Group is the consumer group to join. Its members share the partitions and commit their offsets.
	Group string
	// From is the start position: "earliest", "latest", "-100", "@-15m" or "@2026-11-20T10:00Z". In a group,
	// committed offsets take precedence. The default is "earliest" in a group, and otherwise "latest".
	From string
	// Filter delivers only matching messages, for example `header.region ~ "eu-*"`. A group counts the other
	// messages as consumed.
	Filter string
	// Decode sets DecodedKey and DecodedValue of messages that were written with a registered schema.
	Decode bool
	// ManualCommit leaves it to the application to call [Message.Commit]. It needs a Group.
	ManualCommit bool
	// CommitInterval is how long commits are batched. The default is 100 ms.
	CommitInterval time.Duration

	// OnConnect is called each time a connection has been opened.
	OnConnect func()
	// OnCaughtUp is called when all existing messages have been handled.
	OnCaughtUp func()
	// OnError is called for each transient error, such as a lost connection. The subscription continues.
	OnError func(error)
	// OnMissed is called when messages were removed, for example by retention, before they were consumed.
	OnMissed func(MissedRange)
}

// MissedRange is a range of removed offsets, from From (inclusive) to To (exclusive).
type MissedRange struct {
	Topic     string
	Partition int32
	From, To  int64
}

// subscription is the state of a Subscribe call that outlasts its connections.
type subscription struct {
	Options
	client *Client
	handle func(Message) error
	// query selects the messages. Without a group, it also holds the position after the last handled message.
	query url.Values
}

// Subscribe calls handle for one message at a time, in the order of each partition. It returns when ctx is done,
// when handle returns an error, or after a permanent failure, and its error is never nil. After a transient
// failure it reconnects without a time limit, to another broker if possible.
//
// In a group, a message is committed after handle has returned nil for it. Delivery is at-least-once: after a
// lost connection or a rebalance, uncommitted messages are delivered again, to this member or another. Before
// Subscribe returns, it commits the handled messages and leaves the group.
func (c *Client) Subscribe(ctx context.Context, o Options, handle func(Message) error) error {
	if c.configErr != nil {
		return c.configErr
	}
	query, err := o.toQuery()
	if err != nil {
		return err
	}
	s := &subscription{Options: o, client: c, handle: handle, query: query}
	commitInterval := cmp.Or(o.CommitInterval, defaultCommitInterval)
	needsStartOffsets := o.Group != "" && o.From != "" && o.From != "earliest"
	var unusable unusableAddresses
	for failures := 1; ; failures++ {
		if needsStartOffsets {
			err = s.commitStartOffsets(ctx)
			needsStartOffsets = err != nil
		}
		broker := c.brokers.current()
		var failure *Error
		if !needsStartOffsets {
			var socket *socket
			if socket, err = c.openSocket(ctx, broker, s.query, commitInterval); err == nil {
				var handlerErr error
				if handlerErr, err = s.consume(ctx, socket); handlerErr != nil {
					return handlerErr
				}
				if time.Since(socket.opened) > maxBackoff {
					failures = 1
				}
				unusable = nil
			} else if errors.As(err, &failure) {
				unusable.record(c.brokers, broker, failure)
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if !errors.As(err, &failure) || !failure.Retriable {
			return withModeHint(err, "to process a queue, call Client.Work instead of Client.Subscribe")
		}
		s.reportError(failure)
		if err := sleep(ctx, c.prepareRetry(broker, failure, failures)); err != nil {
			return err
		}
	}
}

// consume handles the events of one connection, and closes it. The handler's error is returned separately,
// because it must end the subscription even if it is a retriable [Error] from another call.
func (s *subscription) consume(ctx context.Context, socket *socket) (handlerErr, socketErr error) {
	defer socket.close()
	if s.OnConnect != nil {
		s.OnConnect()
	}
	for {
		// The buffered messages of a group are dropped, because they can no longer be committed.
		event, err := socket.next(ctx, s.Group != "")
		if err != nil {
			if ctx.Err() == nil {
				s.client.counters.disconnects.Add(1)
			}
			return nil, err
		}
		switch {
		case event.Message != nil:
			if err := s.deliver(socket, event); err != nil {
				return err, nil
			}
		case event.CaughtUp && s.OnCaughtUp != nil:
			s.OnCaughtUp()
		case event.Missed != nil && s.OnMissed != nil:
			s.OnMissed(*event.Missed)
		case event.Error != nil && event.Error.Retriable:
			s.reportError(event.Error)
		case event.Error != nil && !isStaleCommit(event.Error.Code):
			return nil, event.Error
		}
		if event.ID != "" {
			s.query.Set("last_event_id", event.ID)
		}
	}
}

func (s *subscription) deliver(socket *socket, delivery event) error {
	message := delivery.Message.toMessage()
	commit := pendingCommit{message.Offset, delivery.Ack, delivery.Epoch}
	if s.ManualCommit {
		message.Committer = commitFunc(func() { socket.acknowledge(message, commit) })
	}
	s.client.counters.messagesConsumed.Add(1)
	err := s.handle(message)
	if err == nil && s.Group != "" && !s.ManualCommit {
		socket.acknowledge(message, commit)
	}
	return err
}

type commitFunc func()

func (f commitFunc) Commit() { f() }

func (s *subscription) reportError(err error) {
	if s.OnError != nil {
		s.OnError(err)
	}
}

// isStaleCommit reports whether a commit was rejected after a rebalance or an offset reset. The partition's
// current owner resumes from the committed offset, so nothing is lost.
func isStaleCommit(code Code) bool {
	switch code {
	case ErrUnknownGroup, errUnknownMember, errFencedMemberEpoch, errStaleGeneration, errNotOwner, errCommitGoesBack:
		return true
	}
	return false
}

func (o Options) toQuery() (url.Values, error) {
	query := url.Values{}
	for _, topic := range o.Topics {
		if IsPattern(topic) {
			query.Add("pattern", topic)
		} else {
			query.Add("topic", topic)
		}
	}
	if len(o.Topics) == 0 {
		return nil, errors.New("altair: a subscription needs at least one topic")
	}
	if len(query["pattern"]) > 1 {
		return nil, errors.New("altair: a subscription can have only one topic pattern; subscribe once per pattern")
	}
	if o.ManualCommit && o.Group == "" {
		return nil, errors.New("altair: ManualCommit needs a Group")
	}
	if o.CommitInterval < 0 {
		return nil, errors.New("altair: CommitInterval must not be negative")
	}
	if o.Decode {
		query.Set("decode", "true")
	}
	for name, value := range map[string]string{"group": o.Group, "from": o.From, "filter": o.Filter} {
		if value != "" {
			query.Set(name, value)
		}
	}
	return query, nil
}

// IsPattern reports whether an entry of [Options.Topics] is a pattern instead of a topic name.
func IsPattern(topic string) bool {
	return strings.ContainsAny(topic, "*>")
}
