// Package star offers the publish-subscribe API of Polestar on top of an Altair cluster. Messages are stored as
// JSON objects, so any other Altair or Kafka client can read and write them. Missing topics are created.
package star

import (
	"cmp"
	"context"
	"errors"
	"log"
	"net"
	"strconv"
	"strings"
	"time"

	altair "altair/clients/go"
)

// PublishConfig holds the publisher's settings. Zero values select the defaults.
type PublishConfig struct {
	// Address is the host of a broker, or several separated by commas. An entry can also be HOST:PORT, or a URL
	// with https:// or credentials. The default is 127.0.0.1.
	Address string `json:"address"`
	// Port is the HTTP port for hosts without one. The default is 8080.
	Port int `json:"port"`
	// QueueSize is the number of messages that can wait to be sent. The default is 1000.
	QueueSize int `json:"queueSize"`
	// DialTimeout limits the time to connect to one broker, in milliseconds. The default is 1000.
	DialTimeout int `json:"dialTimeout"`
	// WriteTimeout limits one request to one broker, in milliseconds. The default is 2000.
	WriteTimeout int `json:"writeTimeout"`
	// MaxRetries sets how long a message is retried: 30 s, and another 30 s for each retry. The default is 3.
	MaxRetries int `json:"maxRetries"`

	// Rate limits the messages that are sent per second. By default, there is no limit.
	Rate float64 `json:"rate"`
	// OnError is called, on the publisher's goroutine, for each queued message that could not be written. It must
	// not call Flush or Close. By default, the error is logged.
	OnError func(topic string, data map[string]any, err error) `json:"-"`
	// Client replaces Address, Port, the timeouts and MaxRetries. Use it for tokens and TLS settings.
	Client *altair.Client `json:"-"`
}

// ConsumerConfig holds a consumer's settings. Name and Topics are required.
type ConsumerConfig struct {
	// Name is the consumer group. Consumers with different names each receive every message, and consumers with
	// the same name share them.
	Name string `json:"name"`
	// HubAddress and HubPort locate the brokers, like Address and Port in [PublishConfig].
	HubAddress string `json:"hubAddress"`
	HubPort    int    `json:"hubPort"`
	// Address, Port and QueueSize are ignored: the consumer does not listen on a port, and the brokers store the
	// messages that it has not consumed yet.
	Address   string `json:"address"`
	Port      int    `json:"port"`
	QueueSize int    `json:"queueSize"`
	// DialTimeout limits the time to connect to one broker, in milliseconds. The default is 1000.
	DialTimeout int `json:"dialTimeout"`
	// WriteTimeout limits one request, and how long a broker may be silent, in milliseconds. The default is 2000.
	WriteTimeout int `json:"writeTimeout"`
	// MaxRetries sets how long Listen tries to connect. Later, the consumer reconnects without a limit.
	MaxRetries int `json:"maxRetries"`
	// Topics are topic names. One can be a pattern: orders.* matches one more name segment, orders.> one or more.
	Topics []string `json:"topics"`

	// OnError is called for lost connections and other transient errors, and for a permanent error that stops the
	// consumer. By default, the error is logged.
	OnError func(error) `json:"-"`
	// Client replaces HubAddress, HubPort and the timeouts. Use it for tokens and TLS settings.
	Client *altair.Client `json:"-"`
}

// retryPeriod is the time that one of Polestar's retries stands for. Three immediate retries would not outlast a
// leader election.
const retryPeriod = 30 * time.Second

// hub holds the connection settings that publishers and consumers share.
type hub struct {
	address                                         string
	port, dialTimeoutMs, writeTimeoutMs, maxRetries int
	client                                          *altair.Client
}

func (h hub) dialTimeout() time.Duration {
	return time.Duration(cmp.Or(h.dialTimeoutMs, 1000)) * time.Millisecond
}

func (h hub) writeTimeout() time.Duration {
	return time.Duration(cmp.Or(h.writeTimeoutMs, 2000)) * time.Millisecond
}

func (h hub) attempts() time.Duration { return time.Duration(cmp.Or(h.maxRetries, 3) + 1) }

// startTimeout limits how long Init, Listen and the first Publish to a topic wait for the cluster.
func (h hub) startTimeout() time.Duration { return h.attempts() * (h.dialTimeout() + h.writeTimeout()) }

// connect returns a client that has reached a broker, and that knows the other brokers if the user may list them.
func (h hub) connect() (*altair.Client, error) {
	if min(h.port, h.dialTimeoutMs, h.writeTimeoutMs, h.maxRetries) < 0 || h.port > 65535 {
		return nil, errors.New("star: the port, a timeout or maxRetries is out of range")
	}
	if h.client != nil {
		return h.client, nil
	}
	client, err := altair.NewWithConfig(altair.Config{
		Addresses:      h.urls(),
		DialTimeout:    h.dialTimeout(),
		AttemptTimeout: h.writeTimeout(),
		Timeout:        h.attempts() * retryPeriod,
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), h.startTimeout())
	defer cancel()
	if err := client.Discover(ctx); err != nil && !errors.Is(err, altair.ErrDenied) {
		client.Close()
		return nil, err
	}
	return client, nil
}

// disconnect closes a client that connect created.
func (h hub) disconnect(client *altair.Client) {
	if client != h.client {
		client.Close()
	}
}

func (h hub) urls() []string {
	var urls []string
	for address := range strings.SplitSeq(cmp.Or(h.address, "127.0.0.1"), ",") {
		address = strings.TrimSpace(address)
		if !strings.Contains(address, "://") {
			if _, _, err := net.SplitHostPort(address); err != nil && address != "" {
				address = net.JoinHostPort(strings.Trim(address, "[]"), strconv.Itoa(cmp.Or(h.port, 8080)))
			}
			address = "http://" + address
		}
		urls = append(urls, address)
	}
	return urls
}

func logError(err error) { log.Printf("star: %v", err) }
