package altair

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

const (
	// maxBufferedEvents bounds the memory of a subscription and its duplicates after a rebalance. The broker
	// pauses once this buffer and the TCP buffers are full.
	maxBufferedEvents = 64
	// maxEventBytes is larger than any message that a broker sends.
	maxEventBytes = 128 << 20
	// defaultCommitInterval is how long acknowledgements are batched.
	defaultCommitInterval = 100 * time.Millisecond
)

// event is a WebSocket message from the broker.
type event struct {
	Message *messageDocument
	// Ack is the token that commits Message.
	Ack string
	// Epoch is that of the assignment under which a group member got Message. An older broker sends none.
	Epoch uint64
	// ID is the position to resume from without a group. Not every event has one.
	ID       string
	CaughtUp bool `json:"caught_up"`
	Missed   *MissedRange
	Error    *Error
}

// pendingCommit is the frame that acknowledges the newest handled message of a partition.
type pendingCommit struct {
	offset int64
	Token  string `json:"ack"`
	// Epoch lets the broker ignore the commit if the group's offsets have been reset since the delivery.
	Epoch uint64 `json:"epoch,omitzero"`
}

// socket is one WebSocket connection of a subscription. Its goroutines read events, send acknowledgements and
// detect an unresponsive broker, also while the application's handler is busy.
type socket struct {
	conn   *websocket.Conn
	broker string
	opened time.Time
	// timeout limits how long the broker may be silent.
	timeout time.Duration

	// events is closed when the connection has failed, after readErr is set and lost is closed.
	events  chan event
	lost    chan struct{}
	readErr error
	// readSteps increases before and after each read, so it is odd while the reader waits for the broker.
	readSteps atomic.Uint64

	acksMutex sync.Mutex
	acks      map[topicPartition]pendingCommit

	// closing is canceled by close.
	closing      context.Context
	startClosing context.CancelFunc
	// acksSent is closed once the final acknowledgements have been written.
	acksSent chan struct{}
}

func (c *Client) openSocket(ctx context.Context, broker string, query url.Values, commitInterval time.Duration) (*socket, error) {
	ctx, cancel := context.WithTimeout(ctx, c.config.AttemptTimeout)
	defer cancel()
	header, err := c.commonHeaders(ctx)
	if err != nil {
		return nil, err
	}
	options := &websocket.DialOptions{HTTPClient: c.http, HTTPHeader: header}
	conn, response, err := websocket.Dial(ctx, broker+"/ws/v1/consume?"+query.Encode(), options)
	if err != nil {
		if response == nil || response.Body == nil || response.StatusCode == http.StatusSwitchingProtocols {
			return nil, newNetworkError(broker, err)
		}
		body, _ := io.ReadAll(response.Body)
		return nil, newResponseError(broker, response, body)
	}
	conn.SetReadLimit(maxEventBytes)
	s := &socket{
		conn: conn, broker: broker, opened: time.Now(), timeout: c.config.AttemptTimeout,
		events: make(chan event, maxBufferedEvents), lost: make(chan struct{}),
		acks: map[topicPartition]pendingCommit{}, acksSent: make(chan struct{}),
	}
	s.closing, s.startClosing = context.WithCancel(context.Background())
	go s.readEvents()
	go s.sendAcks(commitInterval)
	go s.sendHeartbeats()
	return s, nil
}

// next returns the next event. Once the connection has failed, it returns the buffered events first, unless
// dropBuffered is set.
func (s *socket) next(ctx context.Context, dropBuffered bool) (event, error) {
	select {
	case <-ctx.Done():
	case received, isOpen := <-s.events:
		if !isOpen || dropBuffered && received.Error == nil && s.isLost() {
			return s.drainErrors()
		}
		return received, ctx.Err()
	}
	return event{}, ctx.Err()
}

func (s *socket) isLost() bool {
	select {
	case <-s.lost:
		return true
	default:
		return false
	}
}

// drainErrors returns the next buffered error event, which may explain why the broker closed the connection, and
// after the last one the error of the connection itself.
func (s *socket) drainErrors() (event, error) {
	for received := range s.events {
		if received.Error != nil {
			return received, nil
		}
	}
	return event{}, s.readErr
}

// acknowledge schedules the commit of a message and of all earlier ones in its partition.
func (s *socket) acknowledge(message Message, commit pendingCommit) {
	s.acksMutex.Lock()
	defer s.acksMutex.Unlock()
	partition := topicPartition{message.Topic, message.Partition}
	pending := s.acks[partition]
	if commit.Epoch > pending.Epoch || commit.Epoch == pending.Epoch && commit.offset >= pending.offset {
		s.acks[partition] = commit
	}
}

// close sends the remaining acknowledgements. The broker commits them and leaves the group before it completes
// the close handshake.
func (s *socket) close() {
	s.startClosing()
	<-s.acksSent
	// If the handshake fails, the uncommitted messages are redelivered.
	_ = s.conn.Close(websocket.StatusNormalClosure, "")
}

func (s *socket) readEvents() {
	defer close(s.events)
	defer close(s.lost)
	for {
		s.readSteps.Add(1)
		// Canceling this read would drop the connection before the final acknowledgements are sent.
		_, message, err := s.conn.Reader(context.Background())
		var data []byte
		if err == nil {
			data, err = io.ReadAll(stepCountingReader{message, &s.readSteps})
		}
		s.readSteps.Add(1)
		if err != nil {
			s.readErr = newNetworkError(s.broker, err)
			return
		}
		var received event
		if err := json.Unmarshal(data, &received); err != nil {
			s.readErr = &Error{Detail: "cannot decode a message from " + s.broker, Reason: err.Error(), cause: err}
			return
		}
		select {
		case s.events <- received:
		case <-s.closing.Done():
		}
	}
}

// stepCountingReader counts each part of an event as a completed read, so that a slow link does not look silent.
type stepCountingReader struct {
	message   io.Reader
	readSteps *atomic.Uint64
}

func (r stepCountingReader) Read(buffer []byte) (int, error) {
	defer r.readSteps.Add(2)
	return r.message.Read(buffer)
}

func (s *socket) sendAcks(commitInterval time.Duration) {
	defer close(s.acksSent)
	for isFinal := false; !isFinal; {
		isFinal = sleep(s.closing, commitInterval) != nil
		s.acksMutex.Lock()
		acks := s.acks
		s.acks = map[topicPartition]pendingCommit{}
		s.acksMutex.Unlock()
		for _, commit := range acks {
			if !s.sendAck(commit) {
				return
			}
		}
	}
}

// sendAck reports whether the connection is still open. A failed write closes it, which the reader reports.
func (s *socket) sendAck(commit pendingCommit) bool {
	ctx, cancel := context.WithTimeout(context.Background(), s.timeout)
	defer cancel()
	frame, _ := json.Marshal(commit)
	return s.conn.Write(ctx, websocket.MessageText, frame) == nil
}

// sendHeartbeats drops the connection if the broker sends neither a pong nor any part of an event in time. A
// missing pong alone proves nothing, because it may be queued behind events that the handler has not taken yet.
func (s *socket) sendHeartbeats() {
	for sleep(s.closing, s.timeout/3) == nil {
		before := s.readSteps.Load()
		ctx, cancel := context.WithTimeout(context.Background(), s.timeout)
		err := s.conn.Ping(ctx)
		cancel()
		if err != nil && before%2 == 1 && s.readSteps.Load() == before {
			_ = s.conn.CloseNow()
			return
		}
	}
}
