// Command saramalines is the Sarama producer that deduplication.py drives.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

func main() {
	config := sarama.NewConfig()
	config.Version, config.Net.MaxOpenRequests = sarama.V3_6_0_0, 1
	config.Producer.Idempotent, config.Producer.RequiredAcks = true, sarama.WaitForAll
	config.Producer.Return.Successes, config.Producer.Retry.Max = true, 100
	producer, err := sarama.NewSyncProducer(strings.Split(os.Args[1], ","), config)
	if err != nil {
		log.Fatal(err)
	}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		go send(producer, strings.Fields(input.Text()))
	}
}

func send(producer sarama.SyncProducer, fields []string) {
	message := &sarama.ProducerMessage{Topic: fields[0], Value: sarama.StringEncoder(fields[1])}
	if len(fields) > 2 {
		message.Key = sarama.StringEncoder(fields[2])
	}
	if _, offset, err := producer.SendMessage(message); err != nil {
		fmt.Println(fields[1], err)
	} else {
		fmt.Println(offset)
	}
}
