// Command fleetdriver runs the fleet's clients of franz-go, Sarama or the Go SDK. cluster-test/fleet/driver.py
// describes the protocol.
//
// Usage: fleetdriver franz-go|sarama|go-sdk
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
)

var user, password = os.Getenv("FLEET_USER"), os.Getenv("FLEET_PASSWORD")

type client struct {
	name, role, topic string
	addresses         []string
	stop              context.CancelFunc
	send              sendFunc
}

// sendFunc starts to write a record, and does not block.
type sendFunc func(partition int32, value string)

func main() {
	log.SetFlags(log.Lmicroseconds)
	start := startSDK
	switch os.Args[1] {
	case "franz-go":
		start = startFranz
	case "sarama":
		start = startSarama
	}
	clients := map[string]*client{}
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		fields := strings.Fields(input.Text())
		switch name := fields[1]; fields[0] {
		case "start":
			running, stop := context.WithCancel(context.Background())
			c := &client{name: name, role: fields[2], topic: fields[3], addresses: strings.Split(fields[4], ","), stop: stop}
			c.send = start(running, c)
			clients[name] = c
		case "send":
			partition, err := strconv.ParseInt(fields[2], 10, 32)
			if err != nil {
				log.Fatal(err)
			}
			clients[name].send(int32(partition), fields[3])
		case "stop":
			clients[name].stop()
			delete(clients, name)
		}
	}
}

// loadTLS returns nil if the cluster uses neither TLS nor logins.
func loadTLS() *tls.Config {
	path := os.Getenv("FLEET_CA")
	if path == "" {
		return nil
	}
	authorities, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authorities)
	return config
}

func (c *client) reportOutcome(value string, err error) {
	if err != nil {
		c.reportError(err)
		fmt.Println("failed", c.name, value)
	} else {
		fmt.Println("done", c.name, value)
	}
}

func (c *client) reportError(err error) {
	log.Println(c.name, err)
	fmt.Println("error", c.name, strings.ReplaceAll(err.Error(), "\n", " "))
}
