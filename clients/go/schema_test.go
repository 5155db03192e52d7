package altair_test

import (
	"bytes"
	"encoding/json"
	"net/http"
	"testing"

	altair "altair/clients/go"
	"altair/clients/go/internal/testcluster"
)

func TestSchemas(t *testing.T) {
	broker := testcluster.Start(t, 1).URLs[0]
	client, ctx := altair.New(broker), testContext(t)
	longID := registerSchema(t, broker, "long", "AVRO", `"long"`)
	stringID := registerSchema(t, broker, "string", "AVRO", `"string"`)
	registerSchema(t, broker, "shop", "PROTOBUF", `syntax = "proto3"; message A { bool a = 1; } message B { int32 b = 1; }`)
	config := map[string]string{"cleanup_policy": "compact", "key_index": "true"}
	must(t, client.CreateTopic(ctx, altair.Topic{Name: "typed", Partitions: 1, Config: config}))
	must(t, client.Request(ctx, "POST", "/queues", fields{"name": "typed", "topics": []string{"typed"}}, nil))
	produce := func(key string, value []byte, options ...altair.ProduceOption) error {
		_, err := client.Produce(ctx, altair.Message{Topic: "typed", Key: []byte(key), Value: value}, options...)
		return err
	}
	newest := func(decode bool) altair.Message {
		return take(t, client, altair.Options{Topics: []string{"typed"}, From: "-1", Decode: decode}, 1)[0]
	}

	// A float64 cannot hold this value.
	must(t, produce(`"<é>"`, []byte("9007199254740993"), altair.WithKeySchema("string"), altair.WithSchema("long")))
	raw := newest(false)
	if raw.Key[0] != 0 || raw.Value[0] != 0 || raw.DecodedValue != nil {
		t.Fatalf("got %+v instead of framed Avro", raw)
	}
	lookedUp, err := client.Get(ctx, "typed", raw.Key, altair.Decode())
	must(t, err)
	worker := startWorker(t, client, altair.WorkOptions{Queue: "typed", Decode: true, Prefetch: altair.NoPrefetch}, nil)
	for _, m := range []altair.Message{newest(true), lookedUp, next(t, worker.calls).Message} {
		var value int64
		must(t, m.JSON(&value))
		wantEqual(t, value, 9007199254740993)
		wantEqual(t, string(m.DecodedKey.JSON), `"<é>"`)
		wantEqual(t, [2]int{m.DecodedKey.SchemaID, m.DecodedValue.SchemaID}, [2]int{stringID, longID})
	}

	must(t, produce(`{"b":1}`, []byte(`{"b":2}`),
		altair.WithKeySchema("shop"), altair.WithKeySchemaMessage("B"), altair.WithSchema("shop"), altair.WithSchemaMessage("B")))
	protobuf := newest(true)
	wantEqual(t, string(protobuf.DecodedKey.JSON)+string(protobuf.DecodedValue.JSON), `{"b":1}{"b":2}`)

	must(t, produce("gone", nil, altair.WithSchema("long")))
	if m := newest(true); m.Value != nil || m.DecodedKey != nil || m.DecodedValue != nil || m.JSON(new(int)) != nil {
		t.Fatalf("got %+v instead of a tombstone", m)
	}

	wantError(t, produce("k", []byte(`"text"`), altair.WithSchema("long")), altair.ErrSchemaViolation)
	for _, notJSON := range [][]byte{{}, raw.Value, []byte(`1,"partition":0`)} {
		if produce("k", notJSON, altair.WithSchema("long")) == nil {
			t.Errorf("%q was accepted", notJSON)
		}
	}
}

func registerSchema(t *testing.T, broker, subject, format, schema string) int {
	body, err := json.Marshal(fields{"schemaType": format, "schema": schema})
	must(t, err)
	response, err := http.Post(broker+"/subjects/"+subject+"/versions", "application/json", bytes.NewReader(body))
	must(t, err)
	defer response.Body.Close()
	wantEqual(t, response.StatusCode, http.StatusOK)
	var registered struct{ ID int }
	must(t, json.NewDecoder(response.Body).Decode(&registered))
	return registered.ID
}
