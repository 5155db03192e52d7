package altair_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"testing"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

// startGateway responds to every request itself.
func startGateway(t *testing.T, status int, body string) string {
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		response.WriteHeader(status)
		_, _ = io.WriteString(response, body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func TestNoCallSucceedsWithoutABroker(t *testing.T) {
	ctx, m := testContext(t), altair.Message{Topic: "t", Key: []byte("k"), Value: []byte("v")}
	errorOf := func(_ any, err error) error { return err }
	for body, status := range map[string]int{"{}": 200, "null": 200, "": 204, `{"name":"t","results":[{}]}`: 201} {
		client := altair.New(startGateway(t, status, body))
		for name, err := range map[string]error{
			"Produce":      errorOf(client.Produce(ctx, m)),
			"ProduceBatch": errorOf(client.ProduceBatch(ctx, "t", []altair.Message{m})),
			"Put":          errorOf(client.Put(ctx, m)),
			"Delete":       errorOf(client.Delete(ctx, "t", m.Key)),
			"CreateTopic":  client.CreateTopic(ctx, altair.Topic{Name: "t"}),
		} {
			if !errors.Is(err, altair.ErrOutcomeUnknown) {
				t.Errorf("%s after %q: got %v", name, body, err)
			}
		}
		reads := map[string]error{
			"Get":         errorOf(client.Get(ctx, "t", m.Key)),
			"EnsureTopic": client.EnsureTopic(ctx, altair.Topic{Name: "t"}),
			"Discover":    client.Discover(ctx),
			"ListKeys":    nil,
		}
		for _, err := range client.ListKeys(ctx, "t", nil) {
			reads["ListKeys"] = err
		}
		for name, err := range reads {
			if err == nil {
				t.Errorf("%s succeeded after %q", name, body)
			}
		}
	}
}

func TestAddressesWithoutABrokerAreSkipped(t *testing.T) {
	untrusted := httptest.NewUnstartedServer(nil)
	untrusted.Config.ErrorLog = log.New(io.Discard, "", 0)
	untrusted.StartTLS()
	defer untrusted.Close()
	unusable := []string{untrusted.URL, startGateway(t, 404, `{"code":"NoRoute"}`), startGateway(t, 200, "{}")}
	addresses := append(unusable[:3:3], testcluster.Start(t, 1).URLs[0])

	createQueue(t, altair.New(addresses...), "skipped", nil).produce("a")
	take(t, altair.New(addresses...), altair.Options{Topics: []string{"skipped"}, From: "earliest"}, 1)
	next(t, startWorker(t, altair.New(addresses...), altair.WorkOptions{Queue: "skipped"}, nil).calls)

	// Without any broker, the calls fail before their timeout.
	client := altair.New(unusable...)
	_, produceErr := client.Produce(testContext(t), altair.Message{Topic: "skipped"})
	for _, err := range []error{
		produceErr,
		client.Subscribe(testContext(t), altair.Options{Topics: []string{"skipped"}}, nil),
		startWorker(t, client, altair.WorkOptions{Queue: "skipped"}, nil).wait(),
	} {
		if err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	}
}
