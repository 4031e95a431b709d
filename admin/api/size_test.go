package api

import (
	"errors"
	"strings"
	"testing"
)

func TestDecodeLimitsEntries(t *testing.T) {
	if testing.Short() {
		t.Skip("scans millions of entries")
	}
	list := func(entry string, n int) string { return "[" + strings.Repeat(entry+",", n-1) + entry + "]" }
	for _, tt := range []struct {
		name, body string
		into       any
		isTooLarge bool
	}{
		{"mailboxes at the limit", `{"mailboxes":` + list("{}", MaxObjects) + "}", new(Document), false},
		{"mailboxes", `{"document":{"mailboxes":` + list("{}", MaxObjects) + `,"groups":[{}]}}`, new(ImportRequest), true},
		{"members at the limit", `{"groups":[{"members":` + list(`"a"`, MaxEntries-1) + "}]}", new(Document), false},
		{"members", `{"groups":[{"address":"sources","members":` + list(`"a"`, MaxEntries) + "}]}", new(Document), true},
		{"removals", `{"remove":` + list("{}", MaxObjects+1) + "}", new(DirectoryRequest), true},
		{"another route", `{"addresses":` + list(`"a"`, MaxEntries+1) + "}", new(RecipientsRequest), true},
		{"sources of an export", `{"mailboxes":[{"sources":[{"aliases":` + list(`"a"`, MaxEntries) + "}]}]}", new(Document), false},
		{"salvage", `{"messages":` + list("{}", MaxObjects+1) + "}", new(SalvageRequest), false},
	} {
		var want error
		if tt.isTooLarge {
			want = ErrTooManyEntries
		}
		if err := Decode([]byte(tt.body), tt.into); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", tt.name, err, want)
		}
	}
}
