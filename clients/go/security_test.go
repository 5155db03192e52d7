package altair_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestAuthenticationOverTLS(t *testing.T) {
	const password = "pä55 w:rd/@ of the admin"
	ctx, dir := testContext(t), t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	for _, arguments := range [][]string{{"create", "--host", "127.0.0.1"}, {"user", "shop"}} {
		command := exec.Command(testcluster.Binary(), append(append([]string{"certs"}, arguments...), "--out", dir)...)
		if output, err := command.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	cluster := testcluster.Start(t, 1, "security.enabled=true", "security.admin.password="+password,
		"tls.mode=both", "tls.cert="+file("broker.crt"), "tls.key="+file("broker.key"), "tls.ca="+file("ca.crt"))
	address := strings.Replace(cluster.URLs[0], "http:", "https:", 1)
	authority, err := os.ReadFile(file("ca.crt"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	connect := func(config altair.Config, certificates ...tls.Certificate) *altair.Client {
		config.Addresses = append(config.Addresses, address)
		config.TLS = &tls.Config{RootCAs: roots, Certificates: certificates}
		client, err := altair.NewWithConfig(config)
		must(t, err)
		return client
	}

	admin := connect(altair.Config{User: "admin", Password: password})
	waitFor(t, "the administrator to exist", func() bool { return admin.Request(ctx, "GET", "/session", nil, nil) == nil })
	createTopic(t, admin, "orders", 1)
	createTopic(t, admin, "salaries", 1)
	must(t, admin.Request(ctx, "POST", "/users", map[string]any{"name": "shop"}, nil))
	for _, permission := range []string{"read", "write"} {
		rule := map[string]string{"principal": "shop", "permission": permission, "resource": "topic", "name": "orders"}
		must(t, admin.Request(ctx, "POST", "/acls", rule, nil))
	}
	createToken := exec.Command(testcluster.Binary()+"-cli", "token", "create", "shop", "-o", "value")
	createToken.Env = []string{"ALTAIR_ADDR=" + cluster.GRPCAddresses[0], "ALTAIR_USER=admin", "ALTAIR_PASSWORD=" + password}
	createToken.Stderr = os.Stderr
	output, err := createToken.Output()
	must(t, err)
	token := string(output) // It ends with a newline, like a token from a file.
	certificate, err := tls.LoadX509KeyPair(file("shop.crt"), file("shop.key"))
	must(t, err)

	inURL := strings.Replace(address, "//", "//admin:p%C3%A455%20w%3Ard%2F%40%20of%20the%20admin@", 1)
	for name, client := range map[string]*altair.Client{
		"password in the address": connect(altair.Config{Addresses: []string{inURL}}),
		"token":                   connect(altair.Config{Token: token}),
		"token source":            connect(altair.Config{TokenSource: func(context.Context) (string, error) { return token, nil }}),
		"client certificate":      connect(altair.Config{}, certificate),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := client.Produce(ctx, altair.Message{Topic: "orders", Value: []byte(name)})
			must(t, err)
			if got := take(t, client, altair.Options{Topics: []string{"orders"}, From: "-1"}, 1)[0]; string(got.Value) != name {
				t.Fatalf("got %s", got.Value)
			}
		})
	}

	for want, client := range map[altair.Code]*altair.Client{
		altair.ErrLoginRequired:    connect(altair.Config{}),
		altair.ErrLoginFailed:      connect(altair.Config{User: "admin", Password: "mistyped"}),
		altair.ErrDenied:           connect(altair.Config{Token: token}),
		altair.ErrConnectionFailed: altair.New(address), // The system does not trust the test's authority.
	} {
		_, err := client.Produce(ctx, altair.Message{Topic: "salaries"})
		wantError(t, err, want)
		wantError(t, client.Subscribe(ctx, altair.Options{Topics: []string{"salaries"}}, nil), want)
		wantError(t, startWorker(t, client, altair.WorkOptions{Queue: "payroll"}, nil).wait(), want)
	}
}
