package api

import (
	"reflect"
	"strings"
	"testing"

	"mailraft/internal/directory"

	"golang.org/x/text/encoding/unicode"
)

func TestParseDocumentRejectsMistakes(t *testing.T) {
	const secret = "hunter2"
	for _, c := range []struct{ content, want string }{
		{" \n", "the file is empty"},
		{"{\"next_hops\": [],\n\"next_hops\": []}", "line 2: next_hops: set twice"},
		{"{\"next_hops\": [{\"tls\": \"verified\",\n\"TLS\": \"off\"}]}", "line 2: next_hops[0].TLS: unknown setting"},
		{`{"parameters": {"min-voters": "3", "min-voters": "1"}}`, "line 1: parameters.min-voters: set twice"},
		{"{}\n\nhunter2", "line 3: unexpected text after the closing brace"},
		{"{}\n{}", "line 2: unexpected text after the closing brace"},
		{"{\n\"domains\": [", "line 2: domains: the JSON is incomplete"},
		{"{\"next_hops\": [{\n\"credential\": hunter2}]}", "line 2: next_hops[0].credential: invalid JSON"},
		{"{\"domains\": [{\"name\": \"b\xfccher.test\"}]}", "line 1: domains[0].name: the text is not valid UTF-8"},
		{`[]`, "line 1: want an object"},
		{"{\"parameters\": {\"min-voters\":\n3}}", "line 2: parameters.min-voters: want a string"},
		{`{"next_hops": {"smtp://u:hunter2@out": {}}}`, "line 1: next_hops: want a list"},
		{`{"next_hops": [{"smtp://u:hunter2@out": {}}]}`, "line 1: next_hops[0].(name not shown): unknown setting"},
		{`{"next_hops": [{"tls": "hunter2"}]}`, `line 1: next_hops[0].tls: want "off", "may"`},
		{`{"next_hops": [{"ip_version": "hunter2"}]}`, "line 1: next_hops[0].ip_version: want a whole number"},
		{`{"databases": [{"verify": "hunter2"}]}`, "line 1: databases[0].verify: want true or false"},
		{`{"databases": [{"copies": [{"lag": 5}]}]}`, "line 1: databases[0].copies[0].lag: want a duration"},

		{"{\"domains\": [\n{\"name\": \"*\"},\n{\"name\": \"*\"}]}", "line 3: domains[1]: describes the same object as domains[0] on line 2"},
		{`{"domains": [{"name": "a.test"}, {"name": "A.test."}]}`, "line 1: domains[1]: describes"},
		{`{"next_hops": [{"address": "smtp://Host"}, {"address": "smtp://host:25"}]}`, "line 1: next_hops[1]: describes"},
		{`{"next_hops": [{"address": "smtp://u:hunter2@out"}, {"address": "smtp://out"}]}`, "line 1: next_hops[1]: describes"},
		{`{"mailboxes": [{"address": "a@x.test"}, {"address": "A@X.test"}]}`, "line 1: mailboxes[1]: describes"},
		{`{"groups": [{"address": "a@x.test"}, {"address": "A@X.test"}]}`, "line 1: groups[1]: describes"},
		{`{"databases": [{"name": "DB1"}, {"name": "db1"}]}`, "line 1: databases[1]: describes"},
		{`{"databases": [{"copies": [{"name": "a"}, {"name": "a"}]}]}`, "line 1: databases[0].copies[1]: describes"},
	} {
		for _, content := range []string{c.content, "\ufeff" + strings.ReplaceAll(c.content, "\n", "\r\n")} {
			_, err := ParseDocument([]byte(content))
			if err == nil || !strings.HasPrefix(err.Error(), c.want) || strings.Contains(err.Error(), secret) {
				t.Errorf("%q: got %v, want %q", content, err, c.want)
			}
		}
	}
}

func TestDocumentEncodings(t *testing.T) {
	const clean = `{
		"parameters": null,
		"domains": [],
		"next_hops": [{"address": "smtp://out", "tls": null}, {"address": "smtp://out#news", "tls": "verified"}],
		"mailboxes": [{"address": "a@x.test", "aliases": null}],
		"groups": [{"address": "a@x.test", "members": ["a@x.test"]}]
	}`
	want := Document{
		Domains:   []Domain{},
		NextHops:  []NextHop{{Address: "smtp://out"}, {Address: "smtp://out#news", TLS: directory.TLSVerified}},
		Mailboxes: []DocumentMailbox{{Address: "a@x.test"}},
		Groups:    []DocumentGroup{{Address: "a@x.test", Members: []string{"a@x.test"}}},
	}
	windows := strings.ReplaceAll(clean, "\n", "\r\n")
	utf16, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(windows)
	if err != nil {
		t.Fatal(err)
	}

	for _, content := range []string{clean, windows, "\ufeff" + windows, utf16} {
		for _, parse := range []func([]byte) (Document, error){ParseDocument, ParseAppliedDocument} {
			if got, err := parse([]byte(content)); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%.20q: got %+v, %v", content, got, err)
			}
		}
	}
}

func TestRequestsCannotRepeatAnObject(t *testing.T) {
	for body, request := range map[string]any{
		`{"next_hops": [{"address": "smtp://out", "tls": "verified"}, {"address": "smtp://out", "tls": "off"}]}`: new(DirectoryRequest),
		`{"mailboxes": [{"address": "a@x.test"}, {"address": "A@x.test"}]}`:                                      new(DirectoryRequest),
		`{"copies": [{"name": "a"}, {"name": "a"}]}`:                                                             new(DatabaseRequest),
	} {
		if err := Decode([]byte(body), request); err == nil || !strings.Contains(err.Error(), "describes the same object") {
			t.Errorf("%s: got %v", body, err)
		}
	}
}
