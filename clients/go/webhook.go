package altair

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// ErrInvalidWebhook matches the error for a request that is unsigned, forged, altered or too old. Respond with 401.
var ErrInvalidWebhook = errors.New("altair: invalid webhook request")

// WebhookVerifier checks the signatures of webhook requests, which follow the Standard Webhooks specification.
type WebhookVerifier struct {
	// Secrets are signing secrets, such as "whsec_…". A request needs a valid signature from one of them.
	Secrets []string
	// Tolerance limits the difference between a request's timestamp and the local clock. The default is 5 minutes.
	Tolerance time.Duration
}

// VerifyWebhook is [WebhookVerifier.Verify] with one secret and the default tolerance. During a secret rotation,
// both the old and the new secret work.
func VerifyWebhook(secret string, header http.Header, body []byte) error {
	return WebhookVerifier{Secrets: []string{secret}}.Verify(header, body)
}

// Verify returns nil if a broker recently signed the request with this header and raw body. The error matches
// [ErrInvalidWebhook], unless the verifier's own settings are invalid. Of the header, the signature covers only
// Webhook-Id and Webhook-Timestamp.
func (v WebhookVerifier) Verify(header http.Header, body []byte) error {
	if len(v.Secrets) == 0 || v.Tolerance < 0 {
		return errors.New("altair: webhook verification needs a secret and a tolerance that is not negative")
	}
	isSigned := false
	for _, secret := range v.Secrets {
		key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(strings.TrimSpace(secret), "whsec_"))
		// Anyone could sign with an empty key, which is what an unset environment variable gives.
		if err != nil || len(key) == 0 {
			return errors.New("altair: a webhook secret must be whsec_ followed by a key in base64")
		}
		isSigned = isSigned || hasSignature(key, header, body)
	}
	if !isSigned {
		return fmt.Errorf("%w: no signature matches the secret and the body", ErrInvalidWebhook)
	}
	tolerance := cmp.Or(v.Tolerance, 5*time.Minute)
	seconds, err := strconv.ParseInt(header.Get("Webhook-Timestamp"), 10, 64)
	if err != nil || time.Since(time.Unix(seconds, 0)).Abs() > tolerance {
		return fmt.Errorf("%w: the timestamp is not within %s of this machine's time", ErrInvalidWebhook, tolerance)
	}
	return nil
}

func hasSignature(key []byte, header http.Header, body []byte) bool {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(header.Get("Webhook-Id") + "." + header.Get("Webhook-Timestamp") + "."))
	mac.Write(body)
	expected := []byte("v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	for signature := range strings.FieldsSeq(header.Get("Webhook-Signature")) {
		if hmac.Equal([]byte(signature), expected) {
			return true
		}
	}
	return false
}
