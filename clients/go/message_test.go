package altair_test

import (
	"encoding/json"
	"reflect"
	"testing"

	altair "altair/clients/go"
)

// Applications serialize messages, and compare them with go-cmp, which panics on an unexported field.
func TestMessageIsPlainData(t *testing.T) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[altair.Message]()) {
		if !field.IsExported() {
			t.Errorf("the field %s is not exported", field.Name)
		}
	}
	encoded, err := json.Marshal(altair.Message{Topic: "t"})
	must(t, err)
	wantEqual(t, string(encoded),
		`{"Topic":"t","Key":null,"Value":null,"Headers":null,"Timestamp":"0001-01-01T00:00:00Z","Partition":0,"Offset":0}`)
}
