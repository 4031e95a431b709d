package mail

import (
	"strings"
	"testing"
)

func TestStampRoundTrip(t *testing.T) {
	id := NewID(1_700_000_000_000, 7, 1)
	for _, want := range []Stamp{{ID: id, Activation: 1}, {ID: id, Activation: 12, Repeated: true}} {
		value := strings.TrimPrefix(string(want.Field()), StampField+":")
		if got, ok := ParseStamp(value); !ok || got != want {
			t.Errorf("ParseStamp(%q) = %+v, %t, want %+v", value, got, ok, want)
		}
	}
}

func TestStampMustBeginWithAQueueID(t *testing.T) {
	id := NewID(1_700_000_000_000, 7, 1).String()
	for _, value := range []string{"", " ; ", "x " + id, id + "0", id[1:]} {
		if got, ok := ParseStamp(value); ok {
			t.Errorf("ParseStamp(%q) = %+v", value, got)
		}
	}
}
