package altair

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"sync"
)

const maxRememberedWarnings = 100

// warningLog logs the warnings in responses. It skips repetitions, because every write can cause the same warning.
type warningLog struct {
	mutex  sync.Mutex
	logged map[string]bool
}

func (w *warningLog) log(ctx context.Context, method string, header http.Header, body []byte) {
	var document struct {
		Warnings []string `json:"warnings"`
	}
	if method != http.MethodGet && bytes.Contains(body, []byte(`"warnings"`)) {
		_ = json.Unmarshal(body, &document) // The caller validates the response.
	}
	for _, warning := range append(document.Warnings, header.Values("Altair-Warning")...) {
		if w.remember(warning) {
			slog.WarnContext(ctx, "broker warning", "warning", warning)
		}
	}
}

// remember reports whether the warning is new.
func (w *warningLog) remember(warning string) bool {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.logged == nil || len(w.logged) > maxRememberedWarnings {
		w.logged = map[string]bool{}
	}
	isNew := !w.logged[warning]
	w.logged[warning] = true
	return isNew
}
