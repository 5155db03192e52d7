package altair_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

// healthProxy forwards requests to a broker, and can report that broker as impaired.
type healthProxy struct {
	url              string
	isImpaired       atomic.Bool
	probes, requests atomic.Int32
}

func startHealthProxy(t *testing.T, broker string, isImpaired bool) *healthProxy {
	target, err := url.Parse(broker)
	must(t, err)
	p, proxy := &healthProxy{}, httputil.NewSingleHostReverseProxy(target)
	p.isImpaired.Store(isImpaired)
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		if request.URL.Path == "/health/live" {
			p.probes.Add(1)
		} else {
			p.requests.Add(1)
		}
		if p.isImpaired.Load() {
			response.Header().Set("Altair-Impaired", "true")
		}
		proxy.ServeHTTP(response, request)
	}))
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

func TestImpairedBroker(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	hung := httptest.NewUnstartedServer(nil)
	defer hung.Close()
	hungURL := "http://" + hung.Listener.Addr().String()

	t.Run("concurrent error responses move the client once", func(t *testing.T) {
		healthy := startHealthProxy(t, broker, false)
		client := altair.New(startHealthProxy(t, broker, true).url, startHealthProxy(t, broker, true).url,
			startGateway(t, 502, ""), healthy.url, broker)
		results := make(chan error, 20)
		for range cap(results) {
			go func() { results <- client.Request(testContext(t), "GET", "/topics/missing", nil, nil) }()
		}
		for range cap(results) {
			wantEqual(t, next(t, results).(*altair.Error).Status, 404)
		}
		waitFor(t, "the failover", func() bool { return client.Metrics().Failovers > 0 })
		must(t, client.Request(testContext(t), "GET", "/topics", nil, nil))
		wantEqual(t, healthy.requests.Load() > 0, true)
		wantEqual(t, client.Metrics(), altair.Metrics{Requests: 21, RequestErrors: 20, Failovers: 1})
	})

	t.Run("the client stays without a healthy alternative", func(t *testing.T) {
		other := startHealthProxy(t, broker, true)
		client := altair.New(startHealthProxy(t, broker, true).url, other.url, hungURL)
		for range 20 {
			must(t, client.Request(testContext(t), "GET", "/topics", nil, nil))
			waitFor(t, "the probe", func() bool { return other.probes.Load() > 0 })
		}
		wantEqual(t, other.probes.Load(), 1)
		wantEqual(t, client.Metrics(), altair.Metrics{Requests: 20})
	})

	t.Run("a worker moves past a hung address and keeps its lease", func(t *testing.T) {
		queue, first := createQueue(t, altair.New(broker), "moved", nil), startHealthProxy(t, broker, false)
		queue.produce("a")
		client := altair.New(first.url, hungURL, broker)
		worker := startWorker(t, client, altair.WorkOptions{Queue: "moved", Concurrency: 2}, nil)
		running := next(t, worker.calls)
		first.isImpaired.Store(true)
		waitFor(t, "the failover", func() bool { return client.Metrics().Failovers > 0 })
		running.result <- nil
		queue.waitForStatus(queueStatus{})
		must(t, worker.stop())
		wantEqual(t, client.Metrics().RequestErrors, 0)
	})
}
