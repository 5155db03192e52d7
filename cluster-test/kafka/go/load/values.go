package main

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// A value starts with the record's intended send time, in nanoseconds after the start of the measurement.
	timestampBytes = 8
	maxValueBytes  = 512 << 10
	// The pool is larger than a batch, so that a codec finds few repeated values.
	poolBytes = 4 << 20
)

// valuePool holds the bytes from which values are cut, so that a value costs only a copy.
type valuePool []byte

// newValuePool returns JSON events for a compressed load, and random bytes otherwise.
func newValuePool() valuePool {
	pool := make([]byte, poolBytes)
	if *compression == "none" {
		rand.Read(pool)
		return pool
	}
	const event = `{"event":%q,"user_id":%d,"trace_id":"%08x","path":"/products/%d","status":200,"duration_ms":%d,"region":"eu-central-1"}`
	kinds := []string{"page_view", "add_to_cart", "checkout", "search", "login"}
	random := mathrand.New(mathrand.NewPCG(1, 1))
	for pool = pool[:0]; len(pool) < poolBytes; {
		pool = fmt.Appendf(pool, event,
			kinds[random.IntN(len(kinds))], random.IntN(100_000), random.Uint32(), random.IntN(5000), random.IntN(900))
	}
	return pool
}

func (pool valuePool) newRecord(key, number int64, due time.Duration) *kgo.Record {
	value := slices.Clone(pool[int(number)*(*size)%(len(pool)-*size):][:*size])
	binary.BigEndian.PutUint64(value, uint64(due))
	if *keys > 0 {
		key %= *keys
	}
	return &kgo.Record{Topic: *topic, Key: strconv.AppendInt(nil, key, 10), Value: value}
}

func dueTime(record *kgo.Record) time.Duration {
	return time.Duration(binary.BigEndian.Uint64(record.Value))
}
