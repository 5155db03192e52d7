package testcluster

import (
	"net"
	"testing"
)

func TestFreeAddressesAreDistinctAndReserved(t *testing.T) {
	for _, address := range append(FreeAddresses(t, 12), FreeAddresses(t, 3)...) {
		listener, err := net.Listen("tcp4", address)
		Must(t, err)
		defer listener.Close()
		port := listener.Addr().(*net.TCPAddr).Port
		if port < 10300 || port >= 13000 {
			t.Errorf("port %d is outside the shared blocks", port)
		}
		if lock, err := net.ListenPacket("udp4", loopbackAddress(port-port%10)); err == nil {
			_ = lock.Close()
			t.Errorf("port %d is not reserved", port)
		}
	}
}
