package altair_test

import (
	"errors"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"testing"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestWebhookDeliveriesVerifyThroughARotation(t *testing.T) {
	client, ctx := altair.New(testcluster.Start(t, 1, "push.allow=127.0.0.1").URLs...), testContext(t)
	type delivery struct {
		header http.Header
		body   []byte
	}
	deliveries := make(chan delivery, 100)
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		body, _ := io.ReadAll(request.Body)
		deliveries <- delivery{request.Header, body}
	}))
	t.Cleanup(endpoint.Close)
	deliver := func() (http.Header, []byte) {
		_, err := client.Produce(ctx, altair.Message{Topic: "mail", Value: []byte("\xff\x00 not JSON\n")})
		must(t, err)
		received := next(t, deliveries)
		return received.header, received.body
	}
	createTopic(t, client, "mail", 1)
	var created, rotated struct{ Secrets [1]string }
	subscription := fields{"name": "mail", "topics": []string{"mail"}, "url": endpoint.URL, "from": "earliest"}
	must(t, client.Request(ctx, "POST", "/subscriptions", subscription, &created))
	header, body := deliver()
	must(t, client.Request(ctx, "POST", "/subscriptions/mail/rotate-secret", nil, &rotated))
	oldSecret, newSecret := created.Secrets[0], rotated.Secrets[0]

	must(t, altair.VerifyWebhook(oldSecret+"\n", header, body))
	must(t, altair.WebhookVerifier{Secrets: []string{newSecret, oldSecret}}.Verify(header, body))
	wantError(t, altair.VerifyWebhook(newSecret, header, body), altair.ErrInvalidWebhook)
	wantError(t, altair.VerifyWebhook(oldSecret, header, body[1:]), altair.ErrInvalidWebhook)
	for _, name := range []string{"Webhook-Id", "Webhook-Timestamp", "Webhook-Signature"} {
		for _, value := range []string{"", "v1,", "0" + header.Get(name), header.Get(name) + "0"} {
			altered := header.Clone()
			altered.Set(name, value)
			wantError(t, altair.VerifyWebhook(oldSecret, altered, body), altair.ErrInvalidWebhook)
		}
	}

	waitFor(t, "a signature from the new secret", func() bool {
		header, body = deliver()
		must(t, altair.VerifyWebhook(oldSecret, header, body))
		return altair.VerifyWebhook(newSecret, header, body) == nil
	})
}

func TestWebhookTimestampMustBeWithinTheTolerance(t *testing.T) {
	// The test vector of Standard Webhooks from 2021, and the same request in 2100.
	const secret, id = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "msg_p5jXN8AQM9LWM0D4loKWxJek"
	body := []byte(`{"test": 2432232314}`)
	for timestamp, signature := range map[string]string{
		"1614265330": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
		"4102444800": "v1,sS0B/Pmm4V+yjQOpDbdnGYaYFOBDRa48z5/DcnO9qqE=",
	} {
		header := http.Header{"Webhook-Id": {id}, "Webhook-Timestamp": {timestamp}, "Webhook-Signature": {signature}}
		must(t, altair.WebhookVerifier{Secrets: []string{secret}, Tolerance: math.MaxInt64}.Verify(header, body))
		wantError(t, altair.VerifyWebhook(secret, header, body), altair.ErrInvalidWebhook)
	}
}

func TestInvalidWebhookSecretsAreConfigurationErrors(t *testing.T) {
	for _, secrets := range [][]string{nil, {""}, {"whsec_"}, {"whsec_b2xk", "not base64"}} {
		err := altair.WebhookVerifier{Secrets: secrets}.Verify(nil, nil)
		if err == nil || errors.Is(err, altair.ErrInvalidWebhook) {
			t.Errorf("got %v for %q", err, secrets)
		}
	}
}
