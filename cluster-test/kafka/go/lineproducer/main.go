// Command lineproducer is the franz-go producer that deduplication.py drives.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var codecs = map[string]kgo.CompressionCodec{
	"none":   kgo.NoCompression(),
	"gzip":   kgo.GzipCompression(),
	"snappy": kgo.SnappyCompression(),
	"lz4":    kgo.Lz4Compression(),
	"zstd":   kgo.ZstdCompression(),
}

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ProducerBatchCompression(codecs[os.Args[2]]),
		kgo.MetadataMinAge(100*time.Millisecond),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fields := strings.Fields(input.Text())
		record := &kgo.Record{Topic: fields[0], Value: []byte(fields[1])}
		if len(fields) > 2 {
			record.Key = []byte(fields[2])
		}
		client.Produce(context.Background(), record, printResult)
	}
}

func printResult(record *kgo.Record, err error) {
	if err != nil {
		fmt.Println(err)
	} else {
		fmt.Println(record.Offset)
	}
}
