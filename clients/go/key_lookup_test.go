package altair_test

import (
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestKeyLookup(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	client, ctx := altair.New(broker), testContext(t)
	config := map[string]string{"cleanup_policy": "compact", "key_index": "true"}
	must(t, client.CreateTopic(ctx, altair.Topic{Name: "prices", Config: config}))
	price := func(key, value string) altair.Message {
		return altair.Message{Topic: "prices", Key: []byte(key), Value: []byte(value)}
	}

	t.Run("any key can be put, read and deleted", func(t *testing.T) {
		for key, value := range map[string]string{"milk": "1.20", "..": "", "a/b?c#%": "null", "\xff\x00": "\xfe"} {
			message := price(key, value)
			message.Headers = []altair.Header{{Key: "via", Value: []byte("gö")}}
			receipt, err := client.Put(ctx, message)
			must(t, err)
			got, err := client.Get(ctx, "prices", message.Key, altair.MinOffset(receipt.Offset), altair.InPartition(receipt.Partition))
			via, _ := got.Header("via")
			if err != nil || got.Value == nil || string(got.Value) != value || string(got.Key) != key ||
				got.Offset != receipt.Offset || string(via) != "gö" {
				t.Fatalf("got %+v and %v for %q", got, err, key)
			}
			_, err = client.Delete(ctx, "prices", message.Key)
			must(t, err)
			_, err = client.Get(ctx, "prices", message.Key)
			wantError(t, err, altair.ErrUnknownKey)
		}
	})

	t.Run("conditions", func(t *testing.T) {
		tea := price("tea", "2.00")
		_, err := client.Put(ctx, tea, altair.IfExists())
		wantError(t, err, altair.ErrConditionFailed)
		first, err := client.Put(ctx, tea, altair.IfAbsent())
		must(t, err)
		_, err = client.Put(ctx, tea, altair.IfAbsent())
		wantError(t, err, altair.ErrConditionFailed)
		second, err := client.Put(ctx, tea, altair.IfOffset(first.Offset))
		must(t, err)
		_, err = client.Delete(ctx, "prices", tea.Key, altair.IfOffset(first.Offset))
		wantError(t, err, altair.ErrConditionFailed)
		_, err = client.Delete(ctx, "prices", tea.Key, altair.IfOffset(second.Offset))
		must(t, err)
	})

	t.Run("a conditional write whose response was lost succeeds", func(t *testing.T) {
		receipt, err := altair.New(startLossyProxy(t, broker, func() {})).Put(ctx, price("lock", "mine"), altair.IfAbsent())
		if err != nil || !receipt.Duplicate {
			t.Fatalf("got %+v and %v", receipt, err)
		}
	})

	t.Run("concurrent increments lose no update", func(t *testing.T) {
		_, err := client.Put(ctx, price("counter", "0"))
		must(t, err)
		var writers sync.WaitGroup
		for range 4 {
			writers.Go(func() {
				for added := 0; added < 5; {
					current, err := client.Get(ctx, "prices", []byte("counter"))
					if err == nil {
						count, _ := strconv.Atoi(string(current.Value))
						_, err = client.Put(ctx, price("counter", strconv.Itoa(count+1)), altair.IfOffset(current.Offset))
					}
					if err == nil {
						added++
					} else if !errors.Is(err, altair.ErrConditionFailed) {
						t.Error(err)
						return
					}
				}
			})
		}
		writers.Wait()
		if got, err := client.Get(ctx, "prices", []byte("counter")); err != nil || string(got.Value) != "20" {
			t.Fatalf("got %s and %v", got.Value, err)
		}
	})

	t.Run("a listing covers all pages and skips deleted keys", func(t *testing.T) {
		must(t, client.CreateTopic(ctx, altair.Topic{Name: "numbers", Config: config}))
		produceNumbers(t, client, "numbers", 0, 1100)
		_, err := client.Delete(ctx, "numbers", []byte("990"))
		must(t, err)
		_, err = client.Put(ctx, altair.Message{Topic: "numbers", Key: []byte("\xff&/"), Value: []byte("\xff&/")})
		must(t, err)
		for prefix, want := range map[string]int{"": 1100, "99": 10, "\xff&": 1, "none": 0} {
			keys := map[string]bool{}
			for m, err := range client.ListKeys(ctx, "numbers", []byte(prefix), altair.Decode()) {
				must(t, err)
				wantEqual(t, string(m.Value), string(m.Key))
				keys[string(m.Key)] = true
			}
			wantEqual(t, len(keys), want)
		}
		for range client.ListKeys(ctx, "numbers", nil) {
			break // The runtime panics if the iterator continues.
		}
		for _, listErr := range client.ListKeys(ctx, "missing", nil) {
			err = listErr
		}
		wantError(t, err, altair.ErrUnknownTopic)
	})

	t.Run("a lock expires", func(t *testing.T) {
		acquire := func(ttl time.Duration) error {
			_, err := client.PutWithTTL(ctx, price("expiring", "mine"), ttl, altair.IfAbsent())
			return err
		}
		must(t, acquire(50*time.Millisecond))
		waitFor(t, "the lock to expire", func() bool { return acquire(time.Hour) == nil })
		wantError(t, acquire(time.Hour), altair.ErrConditionFailed)
	})

	t.Run("invalid calls write nothing", func(t *testing.T) {
		createTopic(t, client, "plain", 1)
		_, err := client.Get(ctx, "plain", []byte("milk"))
		wantError(t, err, altair.ErrNoKeyIndex)
		for _, header := range []altair.Header{{Key: "Via", Value: []byte("a")}, {Key: "via", Value: []byte("a\r\nb: c")}, {Key: "via"}} {
			message := price("rejected", "1")
			message.Headers = []altair.Header{header}
			if _, err := client.Put(ctx, message); err == nil {
				t.Errorf("the header %+v was accepted", header)
			}
		}
		_, err = client.Get(ctx, "prices", []byte("rejected"))
		wantError(t, err, altair.ErrUnknownKey)
	})
}
