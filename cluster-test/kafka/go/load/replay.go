package main

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const minReplayPasses = 3

// measureRead reads the topic once, so the caller decides what the brokers have cached.
func measureRead(offsets offsetRange) report {
	fmt.Println("measuring")
	started := time.Now()
	bytes := drain(offsets)
	return report{Records: sum(offsets.end) - sum(offsets.start), Seconds: time.Since(started).Seconds(), DrainedBytes: bytes}
}

// measureReplay fills the topic, which has `stored` records, and reads it repeatedly.
func measureReplay(admin *kadm.Client, stored int64) (result report) {
	producer, values := newProducer(0), newValuePool()
	for number := stored; number < *replay; number++ {
		producer.Produce(context.Background(), values.newRecord(number, number, 0),
			func(_ *kgo.Record, err error) { check("producing", err) })
	}
	check("flushing", producer.Flush(context.Background()))
	offsets := listOffsets(admin, *topic)
	expectCount("stored", sum(offsets.end)-sum(offsets.start), *replay)
	// The first pass fills the page cache.
	drain(offsets)
	fmt.Println("measuring")
	started := time.Now()
	for pass := 0; pass < minReplayPasses || time.Since(started) < *duration; pass++ {
		result.DrainedBytes += drain(offsets)
		result.Records += *replay
	}
	result.Seconds = time.Since(started).Seconds()
	return result
}
