package testcluster

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
)

// broker/local/src/supervise/port_reservation.rs defines these blocks of ports and explains the protocol.
const (
	firstPort     = 10300
	portsPerBlock = 10
	blockCount    = 270
)

// FreeAddresses returns loopback addresses that nothing listens on, and reserves them until the test ends.
func FreeAddresses(t *testing.T, count int) []string {
	t.Helper()
	var addresses []string
	for _, block := range rand.Perm(blockCount) {
		first := firstPort + block*portsPerBlock
		lock, err := net.ListenPacket("udp4", loopbackAddress(first))
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = lock.Close() })
		for port := first; port < first+portsPerBlock && len(addresses) < count; port++ {
			if probe, err := net.Listen("tcp4", loopbackAddress(port)); err == nil {
				Must(t, probe.Close())
				addresses = append(addresses, loopbackAddress(port))
			}
		}
		if len(addresses) == count {
			return addresses
		}
	}
	t.Fatal("not enough free ports")
	return nil
}

func loopbackAddress(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
