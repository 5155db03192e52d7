package altair_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestProduce(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	client, ctx := altair.New(broker), testContext(t)

	t.Run("any bytes are read back unchanged", func(t *testing.T) {
		createTopic(t, client, "bytes", 1)
		samples := [][]byte{
			nil, {}, []byte("null"), []byte(`{"a": 1}`), []byte("<é\u2028\"\n>"), {0xff, 0}, {0, 0, 0, 0, 1},
			bytes.Repeat([]byte{0}, 200<<10),
		}
		random := rand.New(rand.NewPCG(1, 2))
		for range 50 {
			sample := make([]byte, random.IntN(6))
			for i := range sample {
				sample[i] = byte(random.IntN(200))
			}
			samples = append(samples, sample)
		}
		var sent []altair.Message
		for i, sample := range samples {
			headers := []altair.Header{{Key: "Ünï", Value: []byte("first")}, {Key: "Ünï", Value: sample}}
			sent = append(sent, altair.Message{
				Topic: "bytes", Key: sample, Value: sample, Headers: headers,
				Timestamp: time.UnixMilli(time.Now().UnixMilli() - 5000), Offset: int64(i),
			})
		}
		receipt, err := client.Produce(ctx, sent[0])
		must(t, err)
		results, err := client.ProduceBatch(ctx, "bytes", sent[1:])
		must(t, err)
		if receipt != (altair.Receipt{Topic: "bytes"}) || results[2].Offset != 3 {
			t.Fatalf("got the receipts %+v and %+v", receipt, results[2])
		}
		for i, got := range take(t, client, altair.Options{Topics: []string{"bytes"}, From: "earliest"}, len(sent)) {
			if last, _ := got.Header("Ünï"); !reflect.DeepEqual(got, sent[i]) || !bytes.Equal(last, samples[i]) {
				t.Errorf("message %d has changed", i)
			}
		}
	})

	t.Run("a lost response creates no duplicate", func(t *testing.T) {
		createTopic(t, client, "lossy", 3)
		receipt, err := altair.New(startLossyProxy(t, broker, func() {})).Produce(ctx, altair.Message{Topic: "lossy"})
		must(t, err)
		results, err := altair.New(startLossyProxy(t, broker, func() {})).ProduceBatch(ctx, "lossy", make([]altair.Message, 9))
		must(t, err)
		if stored := storedCount(t, client, "lossy"); !receipt.Duplicate || !results[8].Duplicate || stored != 10 {
			t.Fatalf("got %+v, %+v and %d stored messages", receipt, results[8], stored)
		}
	})

	t.Run("a canceled write reports an unknown outcome", func(t *testing.T) {
		createTopic(t, client, "canceled", 1)
		canceled, cancel := context.WithCancel(ctx)
		_, err := altair.New(startLossyProxy(t, broker, cancel)).Produce(canceled, altair.Message{Topic: "canceled"})
		wantError(t, err, context.Canceled)
		wantError(t, err, altair.ErrOutcomeUnknown)
	})

	t.Run("a request without an idempotency key is not repeated", func(t *testing.T) {
		createTopic(t, client, "once", 1)
		body := map[string]string{"topic": "once", "value": "a"}
		err := altair.New(startLossyProxy(t, broker, func() {})).Request(ctx, "POST", "/messages", body, nil)
		wantError(t, err, altair.ErrOutcomeUnknown)
		if stored := storedCount(t, client, "once"); stored != 1 {
			t.Fatalf("got %d stored messages", stored)
		}
	})

	t.Run("options", func(t *testing.T) {
		createTopic(t, client, "options", 3)
		message := altair.Message{Topic: "options", Value: []byte("a")}
		options := []altair.ProduceOption{altair.WithIdempotencyKey("order-1"), altair.WithPartition(2)}
		for _, isDuplicate := range []bool{false, true} {
			receipt, err := client.Produce(ctx, message, options...)
			if want := (altair.Receipt{Topic: "options", Partition: 2, Duplicate: isDuplicate}); err != nil || receipt != want {
				t.Fatalf("got %+v and %v", receipt, err)
			}
		}
		_, err := client.Produce(ctx, altair.Message{Topic: "options", Value: []byte("b")}, options...)
		wantError(t, err, altair.ErrIdempotencyKeyReused)
		receipt, err := client.Produce(ctx, message, altair.WithDelay(time.Hour), altair.WithTTL(2*time.Hour))
		if err != nil || receipt.ScheduleID == "" || receipt.Offset != -1 {
			t.Fatalf("got %+v and %v", receipt, err)
		}
	})

	t.Run("a batch reports each message unless it is atomic", func(t *testing.T) {
		createTopic(t, client, "partial", 1)
		messages := []altair.Message{{Value: []byte("small")}, {Value: bytes.Repeat([]byte("x"), 2<<20)}}
		results, err := client.ProduceBatch(ctx, "partial", messages, altair.Atomic())
		wantError(t, err, altair.ErrRecordTooLarge)
		wantError(t, results[0].Err, altair.ErrRecordTooLarge)
		results, err = client.ProduceBatch(ctx, "partial", messages)
		wantError(t, err, altair.ErrRecordTooLarge)
		wantError(t, results[1].Err, altair.ErrRecordTooLarge)
		if stored := storedCount(t, client, "partial"); results[0].Err != nil || stored != 1 {
			t.Fatalf("got %v and %d stored messages", results[0].Err, stored)
		}
	})

	t.Run("errors have the broker's code and hint", func(t *testing.T) {
		_, err := client.Produce(ctx, altair.Message{Topic: "missing"})
		var failure *altair.Error
		if !errors.As(err, &failure) || failure.Code != altair.ErrUnknownTopic || failure.Status != 404 ||
			failure.Hint == "" || errors.Is(err, altair.ErrOutcomeUnknown) {
			t.Fatalf("got %#v", err)
		}
		topic := altair.Topic{Name: "twice", Partitions: 1}
		must(t, client.EnsureTopic(ctx, topic))
		must(t, client.EnsureTopic(ctx, topic))
		wantError(t, client.CreateTopic(ctx, topic), altair.ErrTopicExists)
		wantError(t, client.CreateTopic(ctx, altair.Topic{Name: "a/b"}), altair.ErrInvalidTopicName)
	})

	t.Run("options apply per call and per message", func(t *testing.T) {
		createTopic(t, client, "mixed", 2)
		due := time.Now().Add(time.Hour).In(time.FixedZone("west", -5*3600))
		perMessage := [][]altair.ProduceOption{{altair.WithPartition(1)}, {altair.WithDeliverAt(due)}, nil}
		results, err := client.ProduceBatch(ctx, "mixed", make([]altair.Message, 3),
			altair.WithPartition(0), altair.PerMessage(func(i int) []altair.ProduceOption { return perMessage[i] }))
		if err != nil || results[0].Partition != 1 || results[1].ScheduleID == "" || results[2].Partition != 0 {
			t.Fatalf("got %+v and %v", results, err)
		}
	})

	t.Run("metrics count requests and messages", func(t *testing.T) {
		createTopic(t, client, "counted", 1)
		counted := altair.New(startLossyProxy(t, broker, func() {}), broker)
		produceNumbers(t, counted, "counted", 0, 5)
		_, err := counted.Produce(ctx, altair.Message{Topic: "missing"})
		wantError(t, err, altair.ErrUnknownTopic)
		want := altair.Metrics{Requests: 3, Retries: 1, RequestErrors: 2, Failovers: 1, MessagesProduced: 5, MessagesFailed: 1}
		wantEqual(t, counted.Metrics(), want)
	})
}

func TestInvalidAddressesFailEveryCall(t *testing.T) {
	for _, addresses := range [][]string{nil, {""}, {"localhost:8080"}, {"ws://localhost"}, {"http://user:secret@[bad"}} {
		client := altair.New(addresses...)
		_, produceErr := client.Produce(testContext(t), altair.Message{Topic: "orders"})
		subscribeErr := client.Subscribe(testContext(t), altair.Options{Topics: []string{"orders"}}, nil)
		client.Close()
		for _, err := range []error{produceErr, subscribeErr} {
			if err == nil || !strings.Contains(err.Error(), "http://") || strings.Contains(err.Error(), "secret") {
				t.Errorf("%q: got %v", addresses, err)
			}
		}
	}
}

func TestUnreachableBrokerFailsAfterTheTimeout(t *testing.T) {
	address := "http://user:secret@" + testcluster.FreeAddresses(t, 1)[0]
	client, err := altair.NewWithConfig(altair.Config{Addresses: []string{address}, Timeout: 200 * time.Millisecond})
	must(t, err)
	_, err = client.Produce(testContext(t), altair.Message{Topic: "orders"})
	wantError(t, err, context.DeadlineExceeded)
	if strings.Contains(err.Error(), "secret") {
		t.Fatalf("the error reveals the password: %v", err)
	}
}
