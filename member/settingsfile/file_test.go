package settingsfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/fsm/tables"
)

func TestCheck(t *testing.T) {
	path := filepath.Join(t.TempDir(), "settings.json")
	if Check(path) == nil || Check(filepath.Dir(path)) == nil || Check("") != nil {
		t.Error("want an error for a missing file and a directory, and none without a path")
	}

	for _, c := range []struct{ content, want string }{
		{`{"parameters": {"min-voters": "3"}}` + "\n", ""},
		{`{"parameters": {"safety-net-hold-time": "3 days"}}`, ""},
		{``, "empty"},
		{`{"domains": [`, "line 1: domains: the JSON is incomplete"},
		{`{} {}`, "after the closing brace"},
		{`{"domain": []}`, "line 1: domain: unknown setting"},
		{`{"parameters": {"min-voter": "3"}}`, "unknown parameter"},
		{`{"parameters": {"min-voters": "many"}}`, "min-voters"},
		{`{"domains": [{"name": "*", "kind": "relay"}]}`, "domain *"},
		{`{"next_hops": [{"address": "host"}]}`, "next hop host"},
		{`{"next_hops": [{"address": "smtp://out.test:25", "rate": "fast"}]}`, "is not a rate"},
		{`{"applications": [{"name": "shop", "rate": "60/h/member"}]}`, "application shop: rate"},
		{`{"domains": [{"name": "*"}, {"name": "*"}]}`, "keep only one"},
		{`{"databases": [{"name": "DB1"}, {"name": "db1"}]}`, "keep only one"},
		{`{"databases": [{"name": "DB 1"}]}`, "invalid database name"},
		{`{"databases": [{"name": "DB1", "test_mailbox": "ann"}]}`, "invalid test mailbox"},
		{`{"databases": [{"name": "DB1", "copies": [{"name": "a", "address": "mbx1:24"}]}]}`, "must begin with lmtp://"},
		{`{"mailboxes": [{"address": "ann@x.test", "aliases": ["a"]}]}`, "mailbox ann@x.test: aliases[0]"},
		{`{"groups": [{"address": "all@x.test"}]}`, "at least one member"},
		// Only the cluster can tell whether these are acceptable.
		{`{"databases": [{"name": "DB1", "copies": [{"name": "a", "address": "lmtp://u:p@mbx1:24", "lag": "14d"}]}]}`, ""},
		{`{"databases": [{"name": "DB1", "test_mailbox": ""}], "mailboxes": [{"address": "ann@x.test"}]}`, ""},
		{"{}" + strings.Repeat(" ", maxSize), "larger than"},
	} {
		if err := os.WriteFile(path, []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		err := Check(path)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%.50s: got %v, want %q", c.content, err, c.want)
		}
	}
}

func TestAmbiguousFileIsOnlyAcceptedWhileInForce(t *testing.T) {
	applied := tables.SettingsFile{Revision: 1, Content: []byte(`{"domains": [], "Domains": []}`)}
	s := Syncer{Path: filepath.Join(t.TempDir(), "settings.json")}
	for content, isInForce := range map[string]bool{string(applied.Content): true, string(applied.Content) + "\n": false} {
		if err := os.WriteFile(s.Path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		err, digest := CheckUnlessApplied(s.Path, applied), s.ownVote(applied.Digest()).Digest
		if (err == nil) != isInForce || (digest != "") != isInForce {
			t.Errorf("%q: got error %v and a vote for %q", content, err, digest)
		}
	}
}

// Release 0.9.0 must be able to read the stored file after a rollback.
func TestContentHasNoByteOrderMark(t *testing.T) {
	for _, content := range []string{"\ufeff{}", "\xff\xfe{\x00}\x00"} {
		path := filepath.Join(t.TempDir(), "settings.json")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := read(path); string(got) != "{}" {
			t.Errorf("%q: got %q, %v", content, got, err)
		}
	}
}

func TestErrorsHidePasswords(t *testing.T) {
	for _, format := range []string{
		`{"next_hops": [{"address": %q}]}`,
		`{"databases": [{"name": "D", "copies": [{"name": "a", "address": "x%s"}]}]}`,
		`{"databases": [{"name": "D", "copies": [{"name": "a", "address": %q, "imap": "imap://other"}]}]}`,
		`{"databases": [{"name": "D", "copies": [{"name": "a", "address": "lmtp://a:24", "imap": %q}]}]}`,
		`{"databases": [{"name": "D", "copies": [{"name": "a", "address": %q}, {"name": "b", "address": %[1]q}]}]}`,
		`{"domains": [{"name": "*", "kind": "relay", "next_hop": %q}]}`,
		`{"parameters": {"notification-next-hop": %q}}`,
		`{"next_hops": [{"address": %q}, {"address": %[1]q}]}`,
		`{"next_hops": [{"address": "smtp://out.test:587", "fallback": %q}]}`,
		`{"domains": [{"name": "*", "kind": "relay", "next_hop": "mx:", "sender_routes": [{"sender": "@a.test", "next_hop": %q}]}]}`,
	} {
		err := validate(fmt.Appendf(nil, format, "smtp://ann:s3cret@out.test:587"))
		if err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: got %v", format, err)
		}
	}
}
