package altair_test

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

// startSlowLink forwards connections to a broker, whose responses get at most 200 KB/s.
func startSlowLink(t *testing.T, brokerURL string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	forward := func(client net.Conn) {
		defer client.Close()
		broker, err := net.Dial("tcp", strings.TrimPrefix(brokerURL, "http://"))
		if err != nil {
			return
		}
		defer broker.Close()
		go func() { _, _ = io.Copy(broker, client) }()
		for buffer := make([]byte, 4000); ; time.Sleep(20 * time.Millisecond) {
			count, err := broker.Read(buffer)
			if _, writeErr := client.Write(buffer[:count]); err != nil || writeErr != nil {
				return
			}
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go forward(client)
		}
	}()
	return "http://" + listener.Addr().String()
}

func TestSubscriptionReceivesAMessageThatOutlastsItsTimeout(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	producer := altair.New(broker)
	createTopic(t, producer, "orders", 1)
	value := bytes.Repeat([]byte("x"), 800_000)
	_, err := producer.Produce(testContext(t), altair.Message{Topic: "orders", Value: value})
	must(t, err)
	client, err := altair.NewWithConfig(altair.Config{Addresses: []string{startSlowLink(t, broker)}, AttemptTimeout: time.Second})
	must(t, err)
	if received := take(t, client, altair.Options{Topics: []string{"orders"}, From: "earliest"}, 1); !bytes.Equal(received[0].Value, value) {
		t.Fatalf("got %d bytes", len(received[0].Value))
	}
}
