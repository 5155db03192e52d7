package altair

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// healthySearchInterval is the minimum time between searches for an alternative to one impaired broker.
const healthySearchInterval = 30 * time.Second

// brokerPool holds the broker URLs. Requests go to the current broker, and fail over round-robin.
type brokerPool struct {
	mutex sync.Mutex
	urls  []string
	index int
	// failovers counts the changes of index.
	failovers atomic.Int64
	// nextSearch holds, by URL, the earliest time at which leaveImpaired searches again.
	nextSearch map[string]time.Time
}

// newBrokerPool validates the addresses. It also returns the first credentials in them, which it removes from
// the URLs because errors include the URL.
func newBrokerPool(addresses []string) (*brokerPool, *url.Userinfo, error) {
	if len(addresses) == 0 {
		return nil, nil, errors.New("altair: at least one broker address is required, such as http://localhost:8080")
	}
	pool := &brokerPool{nextSearch: map[string]time.Time{}}
	var login *url.Userinfo
	for i, address := range addresses {
		parsed, err := url.Parse(strings.TrimSpace(address))
		if err != nil || parsed.Scheme != "http" && parsed.Scheme != "https" || parsed.Host == "" ||
			parsed.RawQuery != "" || parsed.Fragment != "" {
			// The address is not quoted, because it may contain a password.
			return nil, nil, fmt.Errorf("altair: address %d must have the form http://HOST:PORT or https://HOST:PORT", i+1)
		}
		if login == nil {
			login = parsed.User
		}
		parsed.User = nil
		if broker := strings.TrimRight(parsed.String(), "/"); !slices.Contains(pool.urls, broker) {
			pool.urls = append(pool.urls, broker)
		}
	}
	return pool, login, nil
}

func (p *brokerPool) current() string {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.urls[p.index]
}

func (p *brokerPool) count() int {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return len(p.urls)
}

// failOver switches to the next broker. If several requests fail on one broker, only the first causes a switch.
func (p *brokerPool) failOver(failed string) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.urls[p.index] == failed && len(p.urls) > 1 {
		p.failovers.Add(1)
		p.index = (p.index + 1) % len(p.urls)
	}
}

// leaveImpaired switches to the next healthy broker, if there is one. It probes in the background first, because
// switching to an unreachable address would stall requests and let leases expire.
func (p *brokerPool) leaveImpaired(impaired string, isHealthy func(broker string) bool) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	urls, start := p.urls, p.index
	if urls[start] != impaired || len(urls) == 1 || time.Now().Before(p.nextSearch[impaired]) {
		return
	}
	p.nextSearch[impaired] = time.Now().Add(healthySearchInterval)
	go func() {
		skipped := slices.IndexFunc(slices.Concat(urls[start+1:], urls[:start]), isHealthy)
		p.mutex.Lock()
		defer p.mutex.Unlock()
		if skipped >= 0 && p.index == start {
			p.failovers.Add(1)
			p.index = (start + 1 + skipped) % len(urls)
		}
	}()
}

// add adds a broker's advertised host and port. A loopback address of a remote cluster is ignored: it would send
// credentials and messages to whatever listens on the client's own machine.
func (p *brokerPool) add(hostPort string) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	scheme, _, _ := strings.Cut(p.urls[0], "://")
	broker := scheme + "://" + hostPort
	if hostPort != "" && !slices.Contains(p.urls, broker) && (isLocal(p.urls[0]) || !isLocal(broker)) {
		p.urls = append(p.urls, broker)
	}
}

// unusableAddresses holds the addresses at which one call has met a permanent error that no broker sent, such as an
// untrusted certificate or a proxy's 404.
type unusableAddresses []string

// record makes such an error retriable while another address may work.
func (u *unusableAddresses) record(pool *brokerPool, address string, failure *Error) {
	if !failure.isForeign || failure.Retriable {
		return
	}
	if !slices.Contains(*u, address) {
		*u = append(*u, address)
	}
	failure.Retriable = len(*u) < pool.count()
}

// isLocal reports whether a URL names the client's own machine by a loopback or unspecified address.
func isLocal(broker string) bool {
	parsed, err := url.Parse(broker)
	if err != nil {
		return false
	}
	host := parsed.Hostname()
	ip := net.ParseIP(host)
	return host == "" || strings.EqualFold(host, "localhost") || ip.IsLoopback() || ip.IsUnspecified()
}
