package altair

import (
	"testing"
	"time"
)

// SetHungTimeout changes hungTimeout for a test that does not run in parallel with others.
func SetHungTimeout(t *testing.T, timeout time.Duration) {
	original := hungTimeout
	hungTimeout = timeout
	t.Cleanup(func() { hungTimeout = original })
}
