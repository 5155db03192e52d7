package altair

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Code is an Altair error code, such as ALT-2001. Test for one with errors.Is(err, altair.ErrUnknownTopic), or
// with errors.Is(err, altair.Code("ALT-2108")) if it has no constant.
type Code string

// The codes that applications commonly handle.
const (
	ErrInvalidRequest       Code = "ALT-1001"
	ErrRequestTooLarge      Code = "ALT-1002"
	ErrLoginRequired        Code = "ALT-1101"
	ErrLoginFailed          Code = "ALT-1102"
	ErrDenied               Code = "ALT-1104"
	ErrQuotaExceeded        Code = "ALT-1107"
	ErrUnknownTopic         Code = "ALT-2001"
	ErrUnknownPartition     Code = "ALT-2002"
	ErrTopicExists          Code = "ALT-2101"
	ErrInvalidTopicName     Code = "ALT-2102"
	ErrInvalidRecord        Code = "ALT-3002"
	ErrRecordTooLarge       Code = "ALT-3003"
	ErrNotEnoughReplicas    Code = "ALT-3005"
	ErrOutcomeUnknown       Code = "ALT-3006"
	ErrIdempotencyKeyReused Code = "ALT-3011"
	ErrSchemaViolation      Code = "ALT-3014"
	ErrConditionFailed      Code = "ALT-3016"
	ErrUnknownKey           Code = "ALT-4003"
	ErrNoKeyIndex           Code = "ALT-4004"
	ErrConnectionFailed     Code = "ALT-7001"
	ErrConnectionLost       Code = "ALT-7002"
	ErrBufferFull           Code = "ALT-7004"
	ErrUnknownGroup         Code = "ALT-8002"
	ErrGroupModeDiffers     Code = "ALT-8101"
	ErrLeaseLost            Code = "ALT-8102"
	ErrNoDeadLetterTopic    Code = "ALT-8106"
)

const (
	errUnknownMember     Code = "ALT-8003"
	errFencedMemberEpoch Code = "ALT-8004"
	errStaleGeneration   Code = "ALT-8005"
	errNotOwner          Code = "ALT-8006"
	errCommitGoesBack    Code = "ALT-8010"
	errGroupNotEmpty     Code = "ALT-8011"
	errUnknownSchedule   Code = "ALT-8107"
	errUnknownLease      Code = "ALT-8103"
)

func (c Code) Error() string { return string(c) }

// Error is a failed request. Get it from an error with errors.As.
type Error struct {
	// Code is empty if the response did not come from a broker, but for example from a proxy.
	Code Code `json:"code"`
	// Status is the HTTP status, or 0 if there was no response.
	Status int `json:"status"`
	// Detail says what failed, Reason why, and Hint how to fix it. Reason and Hint may be empty.
	Detail string `json:"detail"`
	Reason string `json:"reason"`
	Hint   string `json:"hint"`
	// Retriable is true if the same call may succeed later. The client has already retried until its timeout.
	Retriable bool `json:"retriable"`
	// Definite is true if the call is known to have had no effect. Otherwise, a write may have been stored, and
	// the error also matches [ErrOutcomeUnknown].
	Definite bool `json:"definite"`

	cause      error
	retryAfter time.Duration
	printsHint bool
	// isForeign is set if no broker sent the error, but for example a proxy or the network.
	isForeign bool
}

func (e *Error) Error() string {
	text := "altair: " + e.Detail
	if e.Reason != "" {
		text += ": " + e.Reason
	}
	if e.Code != "" {
		text += " (" + string(e.Code) + ")"
	}
	if e.printsHint {
		text += "; " + e.Hint
	}
	return text
}

// Is reports whether target is the error's [Code].
func (e *Error) Is(target error) bool {
	return target == error(e.Code) || target == error(ErrOutcomeUnknown) && !e.Definite
}

// Unwrap returns the network or context error that ended the call, if any.
func (e *Error) Unwrap() error { return e.cause }

// hasBrokerCode tells a broker's error document from that of a proxy, which may also have a field named code.
func (e *Error) hasBrokerCode() bool { return strings.HasPrefix(string(e.Code), "ALT-") }

// tokenSourceError is a failure of [Config.TokenSource].
type tokenSourceError struct{ cause error }

func (e *tokenSourceError) Error() string { return "altair: cannot get a token: " + e.cause.Error() }
func (e *tokenSourceError) Unwrap() error { return e.cause }

// withModeHint replaces the hint of [ErrGroupModeDiffers] with one that names the method to call, and adds the hint
// to the error's text. It returns other errors unchanged.
func withModeHint(err error, hint string) error {
	var failure *Error
	if !errors.As(err, &failure) || failure.Code != ErrGroupModeDiffers {
		return err
	}
	failure.Hint, failure.printsHint = hint, true
	return err
}

// newResponseError converts a failed HTTP response.
func newResponseError(broker string, response *http.Response, body []byte) *Error {
	failure, status := &Error{}, response.StatusCode
	if json.Unmarshal(body, failure) != nil || !failure.hasBrokerCode() {
		failure = &Error{
			Detail:    fmt.Sprintf("%s responded with %s", broker, response.Status),
			Hint:      "check that this is the HTTP address of a broker",
			Retriable: status >= 500 || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout,
			Definite:  status >= 300 && status < 500,
			isForeign: true,
		}
	}
	failure.Status = status
	seconds, _ := strconv.Atoi(response.Header.Get("Retry-After"))
	failure.retryAfter = time.Duration(seconds) * time.Second
	return failure
}

// newUnexpectedResponseError describes a successful status with a body that no broker sends. The request may still
// have reached a broker. The cause is nil if the body is valid JSON.
func newUnexpectedResponseError(broker string, status int, cause error) *Error {
	failure := &Error{
		Status:    status,
		Detail:    "cannot decode the response from " + broker,
		Reason:    "it lacks the fields of a broker's response",
		Hint:      "check that this is the HTTP address of a broker",
		cause:     cause,
		isForeign: true,
	}
	if cause != nil {
		failure.Reason = cause.Error()
	}
	return failure
}

// newNetworkError converts the failure of a request that got no response.
func newNetworkError(broker string, cause error) *Error {
	failure := &Error{
		Code:       ErrConnectionLost,
		Detail:     "no response from " + broker,
		Reason:     cmp.Or(errors.Unwrap(cause), cause).Error(),
		Hint:       "check that a broker is running, and that this is its HTTP port (8080 by default)",
		Retriable:  true,
		cause:      cause,
		printsHint: true,
		isForeign:  true,
	}
	var operation *net.OpError
	var untrusted *tls.CertificateVerificationError
	var plaintext tls.RecordHeaderError
	switch {
	case errors.As(cause, &untrusted), errors.As(cause, &plaintext), errors.Is(cause, http.ErrSchemeMismatch):
		failure.Code, failure.Definite, failure.Retriable = ErrConnectionFailed, true, false
		failure.Detail = "the TLS handshake with " + broker + " failed"
		failure.Hint = "check the scheme of the address and the certificate authorities in Config.TLS"
	case errors.As(cause, &operation) && operation.Op == "dial":
		failure.Code, failure.Definite = ErrConnectionFailed, true
	}
	return failure
}
