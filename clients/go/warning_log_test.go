package altair_test

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	altair "altair/clients/go"
)

func TestBrokerWarningsAreLoggedOnce(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, _ *http.Request) {
		response.Header().Set("Altair-Warning", "in the header")
		_, _ = io.WriteString(response, `{"topic_id":"1","warnings":["in the body"]}`)
	}))
	defer server.Close()
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	client := altair.New(server.URL)
	for range 2 {
		if err := client.CreateTopic(testContext(t), altair.Topic{Name: "t"}); err != nil {
			t.Fatal(err)
		}
	}
	if text := logged.String(); strings.Count(text, "in the header") != 1 || strings.Count(text, "in the body") != 1 {
		t.Errorf("got %q", text)
	}
}
