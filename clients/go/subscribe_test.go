package altair_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestSubscribe(t *testing.T) {
	client, ctx := altair.New(testcluster.Start(t, 1).URLs...), testContext(t)

	t.Run("a group resumes at the message whose handler failed", func(t *testing.T) {
		createTopic(t, client, "resume", 1)
		produceNumbers(t, client, "resume", 0, 500)
		options := altair.Options{Topics: []string{"resume"}, Group: "resume"}
		take(t, client, options, 8)
		if first := take(t, client, options, 1)[0]; first.Offset != 7 {
			t.Fatalf("resumed at offset %d", first.Offset)
		}
	})

	t.Run("a retriable error from the handler ends the subscription", func(t *testing.T) {
		createTopic(t, client, "handler", 1)
		produceNumbers(t, client, "handler", 0, 1)
		failure := &altair.Error{Code: altair.ErrQuotaExceeded, Retriable: true}
		options := altair.Options{Topics: []string{"handler"}, From: "earliest"}
		wantError(t, client.Subscribe(ctx, options, func(altair.Message) error { return failure }), failure)
	})

	t.Run("a group that starts at latest misses nothing before its first commit", func(t *testing.T) {
		createTopic(t, client, "latest.a", 3)
		produceNumbers(t, client, "latest.a", 0, 20)
		options := altair.Options{Topics: []string{"latest.*"}, Group: "latest", From: "latest"}
		collect(t, client, options).stop()
		produceNumbers(t, client, "latest.a", 20, 40)
		second := collect(t, client, options)
		createTopic(t, client, "latest.b", 1)
		produceNumbers(t, client, "latest.b", 40, 50)
		waitForNumbers(t, 20, 50, second)
		for n := range 20 {
			if second.count(n) > 0 {
				t.Fatalf("got the old message %d", n)
			}
		}
	})

	t.Run("members share the partitions and take over", func(t *testing.T) {
		createTopic(t, client, "shared", 4)
		options := altair.Options{Topics: []string{"shared"}, Group: "shared"}
		first, second := collect(t, client, options), collect(t, client, options)
		waitFor(t, "the rebalance", func() bool {
			var group struct{ Members []struct{ Partitions int } }
			err := client.Request(ctx, "GET", "/groups/shared", nil, &group)
			return err == nil && len(group.Members) == 2 && group.Members[0].Partitions == 2 && group.Members[1].Partitions == 2
		})
		produceNumbers(t, client, "shared", 0, 100)
		waitForNumbers(t, 0, 100, first, second)
		first.stop()
		produceNumbers(t, client, "shared", 100, 200)
		waitForNumbers(t, 100, 200, second)
		handledByFirst := 0
		for n := range 100 {
			handledByFirst += first.count(n)
			if deliveries := first.count(n) + second.count(n); deliveries != 1 {
				t.Errorf("message %d was delivered %d times", n, deliveries)
			}
		}
		if handledByFirst == 0 || handledByFirst == 100 {
			t.Errorf("the first member handled %d of 100 messages", handledByFirst)
		}
	})

	t.Run("manual commits cover only what the application commits", func(t *testing.T) {
		createTopic(t, client, "manual", 1)
		produceNumbers(t, client, "manual", 0, 10)
		options := altair.Options{Topics: []string{"manual"}, Group: "manual", ManualCommit: true, CommitInterval: time.Hour}
		var messages []altair.Message
		wantError(t, client.Subscribe(ctx, options, func(m altair.Message) error {
			if messages = append(messages, m); len(messages) < 10 {
				return nil
			}
			messages[4].Commit()
			messages[2].Commit()
			return errEnough
		}), errEnough)
		wantEqual(t, take(t, client, options, 1)[0].Offset, 5)
	})

	t.Run("an earlier delivery does not undo an offset reset", func(t *testing.T) {
		// Deliveries 0 to 9 precede the reset, and delivery 10 is the first record again.
		for name, test := range map[string]struct {
			commits    []int
			nextOffset int64
		}{"only-earlier": {[]int{9}, 0}, "both": {[]int{9, 10, 8}, 1}} {
			createTopic(t, client, name, 1)
			produceNumbers(t, client, name, 0, 10)
			options := altair.Options{Topics: []string{name}, Group: name, ManualCommit: true, CommitInterval: time.Hour}
			var messages []altair.Message
			wantError(t, client.Subscribe(ctx, options, func(m altair.Message) error {
				switch messages = append(messages, m); len(messages) {
				case 10:
					return client.Request(ctx, "POST", "/groups/"+name+"/offsets/reset", fields{"topic": name, "to": "earliest"}, nil)
				case 11:
					for _, index := range test.commits {
						messages[index].Commit()
					}
					return errEnough
				}
				return nil
			}), errEnough)
			produceNumbers(t, client, name, 10, 11)
			wantEqual(t, take(t, client, options, 1)[0].Offset, test.nextOffset)
		}
	})

	t.Run("OnCaughtUp follows the existing messages", func(t *testing.T) {
		createTopic(t, client, "existing", 2)
		produceNumbers(t, client, "existing", 0, 10)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		before := client.Metrics().MessagesConsumed
		options := altair.Options{Topics: []string{"existing"}, From: "earliest", OnCaughtUp: cancel}
		wantError(t, client.Subscribe(ctx, options, func(altair.Message) error { return nil }), context.Canceled)
		wantEqual(t, client.Metrics().MessagesConsumed-before, 10)
	})

	t.Run("a filter selects messages", func(t *testing.T) {
		createTopic(t, client, "filtered", 1)
		produceNumbers(t, client, "filtered", 0, 10)
		options := altair.Options{Topics: []string{"filtered"}, From: "earliest", Filter: `key = "7"`}
		if got := take(t, client, options, 1)[0]; string(got.Value) != "7" {
			t.Fatalf("got %s", got.Value)
		}
	})

	t.Run("permanent errors end the subscription", func(t *testing.T) {
		createTopic(t, client, "doomed", 1)
		subscribe := func(options altair.Options) error {
			return client.Subscribe(ctx, options, func(altair.Message) error { return nil })
		}
		wantError(t, subscribe(altair.Options{Topics: []string{"missing"}}), altair.ErrUnknownTopic)
		wantError(t, subscribe(altair.Options{Topics: []string{"missing"}, Group: "g", From: "latest"}), altair.ErrUnknownTopic)
		wantError(t, subscribe(altair.Options{Topics: []string{"doomed"}, From: "soon"}), altair.ErrInvalidRequest)
		wantError(t, subscribe(altair.Options{Topics: []string{"doomed"}, Group: "g", From: "soon"}), altair.ErrInvalidRequest)
		deleteTopic := func() { must(t, client.Request(ctx, "DELETE", "/topics/doomed", nil, nil)) }
		wantError(t, subscribe(altair.Options{Topics: []string{"doomed"}, OnConnect: deleteTopic}), altair.ErrUnknownTopic)
	})
}

func TestClientFailsOverWithoutLoss(t *testing.T) {
	cluster := testcluster.Start(t, 3)
	config := altair.Config{Addresses: cluster.URLs, AttemptTimeout: 2 * time.Second, Timeout: testcluster.Timeout}
	newClient := func() *altair.Client {
		client, err := altair.NewWithConfig(config)
		must(t, err)
		return client
	}
	producer := newClient()
	// An attempt can time out after it has created the topic.
	must(t, producer.EnsureTopic(testContext(t), altair.Topic{Name: "orders", Partitions: 3}))
	topics := []string{"orders"}
	member := collect(t, newClient(), altair.Options{Topics: topics, Group: "billing", From: "latest"})
	standalone := collect(t, newClient(), altair.Options{Topics: topics, From: "earliest"})
	produceNumbers(t, producer, "orders", 0, 100)
	waitForNumbers(t, 0, 100, member)
	waitForNumbers(t, 0, 100, standalone)

	// A paused broker is the harder failure, because no connection is reset.
	cluster.Pause(0)
	produceNumbers(t, producer, "orders", 100, 200)
	waitForNumbers(t, 100, 200, member)
	waitForNumbers(t, 100, 200, standalone)
	for n := range 200 {
		if standalone.count(n) != 1 {
			t.Fatalf("message %d was delivered %d times without a group", n, standalone.count(n))
		}
	}
	if stored := storedCount(t, producer, "orders"); stored != 200 {
		t.Fatalf("got %d stored messages", stored)
	}
}

func TestSlowHandlerKeepsItsConnection(t *testing.T) {
	config := altair.Config{Addresses: testcluster.Start(t, 1).URLs}
	producer := altair.New(config.Addresses...)
	createTopic(t, producer, "orders", 1)
	produceNumbers(t, producer, "orders", 0, 1000)
	config.AttemptTimeout = time.Second
	client, err := altair.NewWithConfig(config)
	must(t, err)
	ctx, cancel := context.WithCancel(testContext(t))
	next := 0
	err = client.Subscribe(ctx, altair.Options{Topics: []string{"orders"}, Group: "slow"}, func(m altair.Message) error {
		if string(m.Value) != strconv.Itoa(next) {
			t.Fatalf("got message %s instead of %d", m.Value, next)
		}
		if next++; next == 1 {
			// The handler outlasts both a heartbeat and the group's session timeout.
			time.Sleep(3500 * time.Millisecond)
		} else if next == 1000 {
			cancel()
		}
		return nil
	})
	wantError(t, err, context.Canceled)
	var committed struct{ Offsets []struct{ Offset int } }
	must(t, producer.Request(testContext(t), "GET", "/groups/slow/offsets", nil, &committed))
	if len(committed.Offsets) != 1 || committed.Offsets[0].Offset != 1000 {
		t.Fatalf("got the committed offsets %+v", committed.Offsets)
	}
}
