package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// A value starts with the record's intended send time, in nanoseconds after the start of the measurement.
	timestampBytes     = 8
	maxValueBytes      = 512 << 10
	maxBufferedRecords = 20_000
)

// workload runs the producers and the optional consumer of their records.
type workload struct {
	measureFrom time.Time
	value       []byte
	senders     sync.WaitGroup
	// window has one element for each unacknowledged record, if -in-flight is set.
	window chan struct{}
	// stopAt is nil until the measurement ends.
	stopAt atomic.Pointer[time.Time]
	// These counts include the warm-up.
	sent, completed atomic.Int64

	mutex sync.Mutex
	// measured counts the records that were completed after the warm-up.
	measured int64
	// latencies belong to the records that were due after the warm-up.
	latencies []time.Duration
}

func startWorkload(endOffsets kadm.ListedOffsets) *workload {
	clients := make([]*kgo.Client, *producers)
	var connecting sync.WaitGroup
	for index := range clients {
		connecting.Go(func() { clients[index] = newProducer() })
	}
	connecting.Wait()
	w := &workload{measureFrom: time.Now().Add(*warmup), value: make([]byte, *size)}
	w.window = make(chan struct{}, max(*inFlight, 0))
	rand.Read(w.value)
	if *consume {
		go func() {
			for consumer := newConsumer(endOffsets); ; {
				poll(consumer, w.complete)
			}
		}()
	}
	for index, client := range clients {
		w.senders.Go(func() { w.send(client, index) })
	}
	return w
}

func newProducer() *kgo.Client {
	client := connect(kgo.ProducerLinger(*linger), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MaxBufferedRecords(maxBufferedRecords))
	retry("requesting a producer ID", func() error {
		_, _, err := client.ProducerID(context.Background())
		return err
	})
	return client
}

// send writes one producer's share of the records. At a fixed rate, the schedule does not depend on the
// responses, and every record that was due is sent. A stalled sender therefore cannot hide latency.
func (w *workload) send(client *kgo.Client, index int) {
	onAck := func(record *kgo.Record, err error) {
		check("producing", err)
		if *inFlight > 0 {
			<-w.window
		}
		if !*consume {
			w.complete(record)
		}
	}
	for number := index; ; number += *producers {
		if *inFlight > 0 {
			w.window <- struct{}{}
		}
		due := time.Now()
		if *rate > 0 {
			due = w.measureFrom.Add(time.Duration(number)*time.Second/time.Duration(*rate) - *warmup)
			time.Sleep(time.Until(due))
		}
		if stopAt := w.stopAt.Load(); stopAt != nil && due.After(*stopAt) {
			if *inFlight > 0 {
				<-w.window
			}
			break
		}
		key, value := strconv.AppendInt(nil, w.sent.Add(1), 10), slices.Clone(w.value)
		binary.BigEndian.PutUint64(value, uint64(due.Sub(w.measureFrom)))
		client.Produce(context.Background(), &kgo.Record{Topic: *topic, Key: key, Value: value}, onAck)
	}
	check("flushing", client.Flush(context.Background()))
}

func (w *workload) complete(record *kgo.Record) {
	due, now := time.Duration(binary.BigEndian.Uint64(record.Value)), time.Since(w.measureFrom)
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if now >= 0 {
		w.measured++
	}
	if due >= 0 {
		w.latencies = append(w.latencies, now-due)
	}
	w.completed.Add(1)
}

// finish stops the producers, and waits until every record is complete.
func (w *workload) finish() report {
	w.stopAt.Store(new(time.Now()))
	w.senders.Wait()
	for w.completed.Load() < w.sent.Load() {
		time.Sleep(time.Millisecond)
	}
	seconds := time.Since(w.measureFrom).Seconds()
	w.mutex.Lock()
	defer w.mutex.Unlock()
	expectCount("completed", w.completed.Load(), w.sent.Load())
	if w.measured == 0 {
		log.Fatal("no record was completed during the measurement")
	}
	// At full speed, the producer's buffer can stay full for all of a short measurement. Its length is then a
	// lower bound of the latency.
	if len(w.latencies) == 0 {
		w.latencies = append(w.latencies, time.Since(w.measureFrom))
	}
	return w.summarize(w.measured, seconds)
}

// measureWithCutoff reports the records that complete during the measurement, and the latencies of those that
// are due in it. Unlike finish, it returns even if the cluster has stalled.
func (w *workload) measureWithCutoff() report {
	end := w.measureFrom.Add(*duration)
	w.stopAt.Store(&end)
	time.Sleep(time.Until(end))
	w.mutex.Lock()
	defer w.mutex.Unlock()
	records, due := w.measured, int(duration.Seconds()*float64(*rate))
	for len(w.latencies) < due && time.Since(end) < *cutoff {
		w.mutex.Unlock()
		time.Sleep(retryBackoff)
		w.mutex.Lock()
	}
	// At best, the outstanding records are those that were due last, and they complete now.
	incomplete := max(due-len(w.latencies), 0)
	for index := range incomplete {
		w.latencies = append(w.latencies, *cutoff+time.Duration(index)*time.Second/time.Duration(*rate))
	}
	result := w.summarize(records, duration.Seconds())
	result.Incomplete = incomplete
	return result
}

// summarize requires that the caller holds the mutex.
func (w *workload) summarize(records int64, seconds float64) report {
	slices.Sort(w.latencies)
	percentileMs := func(percent int) float64 {
		return w.latencies[(len(w.latencies)-1)*percent/100].Seconds() * 1000
	}
	return report{Records: records, Seconds: seconds, P50: percentileMs(50), P99: percentileMs(99)}
}
