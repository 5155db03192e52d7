package altair

import (
	"io"
	"net"
	"strings"
	"testing"
)

func TestNetworkErrorNamesTheExpectedPort(t *testing.T) {
	for _, cause := range []error{io.EOF, &net.OpError{Op: "dial", Err: net.ErrClosed}} {
		if text := newNetworkError("http://broker:9092", cause).Error(); !strings.Contains(text, "HTTP port") {
			t.Errorf("got %q", text)
		}
	}
}
