// Package outcome classifies the result of a queue handler. The worker and package altairtest share it.
package outcome

import (
	"errors"
	"fmt"
	"path"
	"runtime"
	"runtime/debug"
	"strings"
	"time"
)

// maxSentDelay is too long for a retry, but still a valid duration. An invalid one would fail the whole settle request.
const maxSentDelay = 365 * 24 * time.Hour

// Action names a list of leases in a settle request.
type Action string

// The lists of a settle request.
const (
	Acknowledge Action = "done"
	Release     Action = "release"
	Fail        Action = "failed"
	Reject      Action = "rejected"
	Extend      Action = "extend"
)

// Outcome says how to settle a message. Only Release has a Delay.
type Outcome struct {
	Action Action
	Delay  time.Duration
	Reason string
	// location has the innermost frames of a panic.
	location string
}

const (
	maxReasonChars = 1000
	maxFrames      = 5
)

// WithLocation appends the frames of a panic to the reason, which is shortened if they would not fit.
func (o Outcome) WithLocation() Outcome {
	if o.location != "" {
		location := fmt.Sprintf("%.*s", maxReasonChars/2, o.location)
		o.Reason = fmt.Sprintf("%.*s%s", max(maxReasonChars-len(location), maxReasonChars/2), o.Reason, location)
	}
	return o
}

// Error is an error with which a handler requests another action than Fail.
type Error struct {
	Cause  error
	Action Action
	Delay  time.Duration
}

func (e *Error) Error() string { return e.Cause.Error() }
func (e *Error) Unwrap() error { return e.Cause }

// Run calls handle, and then calls report exactly once, even if handle panics or calls runtime.Goexit.
func Run(handle func() error, report func(Outcome, error)) {
	var result Outcome
	var err error
	defer func() {
		if value := recover(); value != nil {
			// The full stack is for the application's log, not for the dead letter.
			err = fmt.Errorf("panic: %v", value)
			result, err = classify(err), fmt.Errorf("%w\n%s", err, debug.Stack())
			result.location = panicLocation()
		} else if result.Action == "" {
			err = errors.New("the goroutine exited without returning")
			result = classify(err)
		}
		report(result, err)
	}()
	err = handle()
	result = classify(err)
}

// panicLocation describes the handler's frames. Only the function that recovers the panic may call it.
func panicLocation() string {
	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(3, callers[:])])
	var lines []string
	for len(lines) < maxFrames {
		frame, _ := frames.Next()
		name := path.Base(frame.Function)
		if frame.PC == 0 || strings.Contains(name, "(*handlerPool).run") {
			break
		}
		if !strings.HasPrefix(name, "runtime.") {
			lines = append(lines, fmt.Sprintf("\n  at %s (%s:%d)", name, path.Base(frame.File), frame.Line))
		}
	}
	return strings.Join(lines, "")
}

func classify(err error) Outcome {
	if err == nil {
		return Outcome{Action: Acknowledge}
	}
	result := Outcome{Action: Fail, Reason: fmt.Sprintf("%.*s", maxReasonChars, err.Error())}
	if requested, ok := errors.AsType[*Error](err); ok {
		result.Action, result.Delay = requested.Action, min(requested.Delay, maxSentDelay)
	}
	return result
}
