package main

import (
	"context"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const maxBufferedRecords = 20_000

// batchCounter is a client hook that counts the acknowledged batches and their bytes.
type batchCounter struct{ count, bytes atomic.Int64 }

var producedBatches batchCounter

func (c *batchCounter) OnProduceBatchWritten(_ kgo.BrokerMetadata, _ string, _ int32, metrics kgo.ProduceBatchMetrics) {
	c.bytes.Add(int64(metrics.UncompressedBytes))
	c.count.Add(1)
}

// workload runs the producers and the consumers of their records.
type workload struct {
	measureFrom time.Time
	values      valuePool
	senders     sync.WaitGroup
	// stopAt is the end of the measurement, or nil while that is unknown.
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
		connecting.Go(func() { clients[index] = newProducer(index) })
	}
	connecting.Wait()
	w := &workload{values: newValuePool(), measureFrom: time.Now().Add(*warmup)}
	if *backlog == "" {
		w.stopAt.Store(new(w.measureFrom.Add(*duration)))
	}
	for range *consumers {
		go func() {
			for consumer := newConsumer(endOffsets); ; {
				poll(consumer, w.complete)
			}
		}()
	}
	for index, client := range clients {
		if *transaction > 0 {
			w.senders.Go(func() { w.sendTransactions(client) })
		} else {
			w.senders.Go(func() { w.send(client, index) })
		}
	}
	return w
}

func newProducer(index int) *kgo.Client {
	options := []kgo.Opt{kgo.ProducerLinger(*linger), kgo.ProducerBatchCompression(codecs[*compression]),
		kgo.ProducerBatchMaxBytes(int32(*batchBytes)), kgo.MaxBufferedRecords(maxBufferedRecords),
		kgo.WithHooks(&producedBatches)}
	if *transaction > 0 {
		options = append(options, kgo.TransactionalID(fmt.Sprint(*topic, "-", index)))
	}
	client := connect(options...)
	retry("requesting a producer ID", func() error {
		_, _, err := client.ProducerID(context.Background())
		return err
	})
	return client
}

// send writes one producer's share of the records. At a fixed rate, the schedule does not depend on the
// responses, and every record that was due is sent. A stalled sender therefore cannot hide latency.
func (w *workload) send(client *kgo.Client, index int) {
	// window has one element for each unacknowledged record, if -in-flight is set.
	window := make(chan struct{}, *inFlight)
	onAck := func(record *kgo.Record, err error) {
		check("producing", err)
		if *inFlight > 0 {
			<-window
		}
		if *consumers == 0 {
			w.complete(record)
		}
	}
	for number := index; *total == 0 || number*(*batch) < *total; number += *producers {
		if *inFlight > 0 {
			window <- struct{}{}
		}
		due := time.Now()
		if *rate > 0 {
			due = w.measureFrom.Add(time.Duration(number*(*batch))*time.Second/time.Duration(*rate) - *warmup)
		}
		if w.isAfterEnd(due) {
			break
		}
		if *rate > 0 {
			time.Sleep(time.Until(due))
		}
		key := w.sent.Add(int64(*batch))
		for position := range int64(*batch) {
			client.Produce(context.Background(), w.values.newRecord(key, key+position, due.Sub(w.measureFrom)), onAck)
		}
	}
	check("flushing", client.Flush(context.Background()))
}

// sendTransactions commits one transaction at a time. Its records are complete once it has committed.
func (w *workload) sendTransactions(client *kgo.Client) {
	records := make([]*kgo.Record, *transaction)
	for due := time.Now(); !w.isAfterEnd(due); due = time.Now() {
		for index := range records {
			number := w.sent.Add(1)
			records[index] = w.values.newRecord(number, number, due.Sub(w.measureFrom))
		}
		check("beginning a transaction", client.BeginTransaction())
		check("producing", client.ProduceSync(context.Background(), records...).FirstErr())
		check("committing", client.EndTransaction(context.Background(), kgo.TryCommit))
		for _, record := range records {
			w.complete(record)
		}
	}
}

func (w *workload) isAfterEnd(due time.Time) bool {
	stopAt := w.stopAt.Load()
	return stopAt != nil && due.After(*stopAt)
}

func (w *workload) complete(record *kgo.Record) {
	due, now := dueTime(record), time.Since(w.measureFrom)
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

// finish waits until the producers have stopped and every record is complete.
func (w *workload) finish() report {
	w.senders.Wait()
	expected := w.sent.Load() * int64(max(*consumers, 1))
	for w.completed.Load() < expected {
		time.Sleep(time.Millisecond)
	}
	seconds := time.Since(w.measureFrom).Seconds()
	w.mutex.Lock()
	defer w.mutex.Unlock()
	expectCount("completed", w.completed.Load(), expected)
	if w.measured == 0 {
		log.Fatal("no record was completed during the measurement")
	}
	// At full speed, the producer's buffer can stay full for all of a short measurement. Its length is then a
	// lower bound of the latency.
	if len(w.latencies) == 0 {
		w.latencies = append(w.latencies, time.Since(w.measureFrom))
	}
	return w.summarize(w.measured/int64(max(*consumers, *transaction, 1)), seconds)
}

// measureWithCutoff reports the records that complete during the measurement, and the latencies of those that
// are due in it. Unlike finish, it returns even if the cluster has stalled.
func (w *workload) measureWithCutoff() report {
	end := w.measureFrom.Add(*duration)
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
	return report{Records: records, Seconds: seconds, P50: percentileMs(50), P99: percentileMs(99), Max: percentileMs(100),
		BatchBytes: producedBatches.bytes.Load() / max(producedBatches.count.Load(), 1)}
}
