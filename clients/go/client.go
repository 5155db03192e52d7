// Package altair is the Go client for the Altair message broker. It uses the broker's REST API and WebSocket.
//
// Any broker can serve any request. A [Client] sends requests to one broker until that broker fails, and then
// retries on the next one. Retried writes create no duplicates.
package altair

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"
)

// Config holds the settings of a [Client]. Only Addresses is required.
type Config struct {
	// Addresses are broker URLs, such as http://localhost:8080. A URL may include a user and password.
	Addresses []string

	// User and Password are sent as Basic authentication.
	User, Password string
	// Token is an API token, or another bearer token that the brokers accept.
	Token string
	// TokenSource returns the bearer token for each request and connection. Use it for tokens that expire. It
	// must be safe for concurrent use. It is also called for each [Client.Produce], because only calls with the same
	// token share a request.
	TokenSource func(context.Context) (string, error)
	// TLS sets the trusted certificate authorities and the client certificate for https:// addresses. By
	// default, the system's authorities are trusted.
	TLS *tls.Config

	// Timeout limits one call, including its retries. The default is 30 s.
	Timeout time.Duration
	// AttemptTimeout limits one request to one broker, after which the next broker is tried. The default is 10 s.
	AttemptTimeout time.Duration
	// DialTimeout limits the time to open a TCP connection. The default is 3 s.
	DialTimeout time.Duration
}

// Client is a connection pool for one cluster. It is safe for concurrent use.
type Client struct {
	config   Config
	brokers  *brokerPool
	http     *http.Client
	counters counters
	warnings warningLog
	queue    *sendQueue
	// configErr is returned by every call of a client that New created from invalid addresses.
	configErr error
}

// New returns a client with default settings for broker URLs such as http://localhost:8080. It does not connect
// yet. If an address is invalid, every call returns that error.
func New(addresses ...string) *Client {
	client, err := NewWithConfig(Config{Addresses: addresses})
	if err != nil {
		return &Client{configErr: err, http: &http.Client{Transport: &http.Transport{}}}
	}
	return client
}

// NewWithConfig returns a client, or an error if config is invalid. It does not connect yet.
func NewWithConfig(config Config) (*Client, error) {
	brokers, login, err := newBrokerPool(config.Addresses)
	if err != nil {
		return nil, err
	}
	// A token that was read from a file usually ends with a newline.
	config.Token = strings.TrimSpace(config.Token)
	hasToken := config.Token != "" || config.TokenSource != nil
	if login != nil && config.User == "" && !hasToken {
		config.User = login.Username()
		config.Password, _ = login.Password()
	}
	switch {
	case hasToken && config.User != "", config.Token != "" && config.TokenSource != nil:
		return nil, errors.New("altair: set only one of User, Token and TokenSource")
	case (config.User == "") != (config.Password == ""):
		return nil, errors.New("altair: a user and a password must be set together")
	case config.Timeout < 0 || config.AttemptTimeout < 0 || config.DialTimeout < 0:
		return nil, errors.New("altair: timeouts must not be negative")
	}
	config.Timeout = cmp.Or(config.Timeout, 30*time.Second)
	config.AttemptTimeout = cmp.Or(config.AttemptTimeout, 10*time.Second)
	transport := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: cmp.Or(config.DialTimeout, 3*time.Second)}).DialContext,
		TLSClientConfig:     config.TLS.Clone(),
		MaxIdleConnsPerHost: 128,
		IdleConnTimeout:     30 * time.Second,
	}
	// Brokers never redirect, and following a proxy's redirect would turn a POST into a GET.
	rejectRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	httpClient := &http.Client{Transport: transport, CheckRedirect: rejectRedirect}
	client := &Client{config: config, brokers: brokers, http: httpClient}
	client.queue = newSendQueue(client)
	return client, nil
}

// Close closes the idle connections. To end a subscription or a worker, cancel its context.
func (c *Client) Close() {
	c.http.CloseIdleConnections()
}

// Discover adds the addresses that the brokers advertise, so that a client with one address can fail over. They
// are used with the scheme and credentials of the first address. Discover needs the describe permission on the
// cluster. Do not use it behind a load balancer that hides the brokers.
func (c *Client) Discover(ctx context.Context) error {
	var list struct {
		Brokers []struct {
			HTTPAddress string `json:"http_address"`
		}
	}
	if err := c.getJSON(ctx, "/brokers", &list, func() bool { return list.Brokers != nil }); err != nil {
		return err
	}
	for _, broker := range list.Brokers {
		c.brokers.add(broker.HTTPAddress)
	}
	return nil
}

// commonHeaders returns the headers that identify the client.
func (c *Client) commonHeaders(ctx context.Context) (http.Header, error) {
	// The user agent is shown as the client ID of a group member.
	header := http.Header{"User-Agent": {"altair-client-go"}}
	token := c.config.Token
	if c.config.TokenSource != nil {
		var err error
		if token, err = c.config.TokenSource(ctx); err != nil {
			return nil, &tokenSourceError{err}
		}
	}
	if token = strings.TrimSpace(token); token != "" {
		if !isVisibleASCII(token) {
			return nil, errors.New("altair: the token contains invalid characters")
		}
		header.Set("Authorization", "Bearer "+token)
	} else if c.config.User != "" {
		login := c.config.User + ":" + c.config.Password
		header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(login)))
	}
	return header, nil
}

func isVisibleASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}
