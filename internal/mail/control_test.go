package mail

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestEscapingWriterKeepsJSONReadable(t *testing.T) {
	text := "caf\u00e9 \u009b31m\u0085\u202e\u2066\x7f \U0001f4e7"
	var out strings.Builder
	if err := json.NewEncoder(EscapingWriter{&out}).Encode(text); err != nil {
		t.Fatal(err)
	}
	if want := `"café \u009b31m\u0085\u202e\u2066\u007f 📧"` + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
	var got string
	if err := json.Unmarshal([]byte(out.String()), &got); err != nil || got != text {
		t.Errorf("the JSON decodes to the wrong value: %q, %v", got, err)
	}
}
