package postfix

import (
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const masterFile = `smtp unix - - n - - smtp
lmtp unix - - n - - lmtp
local unix - n n - - local
virtual unix - n n - - virtual
dovecot unix - n n - - pipe user=vmail argv=/usr/lib/dovecot/deliver -d ${recipient}
`

// useConfig lets the programs of Postfix use a main.cf with this text.
func useConfig(t *testing.T, text string) {
	t.Helper()
	if _, err := exec.LookPath("postconf"); err != nil {
		t.Skip("Postfix is not installed") // "go test ./..." must work with Go alone; .ci/run installs Postfix
	}
	dir := t.TempDir()
	for name, text := range map[string]string{"main.cf": "myhostname = mx.example.org\n" + text, "master.cf": masterFile} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		_ = os.Chtimes(filepath.Join(dir, name), time.Time{}, time.Unix(1, 0)) // Postfix waits for seconds if a file is new
	}
	t.Setenv("MAIL_CONFIG", dir)
}

func TestEachWayToDovecotIsFound(t *testing.T) {
	for text, want := range map[string]Settings{
		"": {},
		"virtual_transport = lmtp:unix:private/dovecot-lmtp":    {"virtual_transport": "lmtp:unix:private/dovecot-lmtp"},
		"virtual_transport = dovecot":                           {"virtual_transport": "dovecot"},
		"virtual_mailbox_maps = static:x":                       {"virtual_transport": ""},
		"mailbox_command = /usr/lib/dovecot/dovecot-lda":        {"mailbox_transport": ""},
		"mailbox_transport = $ours\nours = lmtp:[127.0.0.1]:24": {"mailbox_transport": "$ours"},
		"virtual_transport = lmtp:inet:127.0.0.1":               {"virtual_transport": "lmtp:inet:127.0.0.1"},
		"relay_transport = lmtp:inet:192.0.2.99:24":             {},
		"relay_transport = lmtp:[127.0.0.1]:8024":               {},
		"transport_maps = inline:{other.example=lmtp:x}":        {},
	} {
		useConfig(t, text+"\n")
		if ways, err := FindWays(t.Context(), []string{"anna@example.org"}, []string{"24"}); err != nil || !maps.Equal(ways.Settings, want) {
			t.Errorf("%s: found %q, want %q: %v", text, ways.Settings, want, err)
		}
	}
}

func TestDisconnectRestoresValuesAndDefaults(t *testing.T) {
	useConfig(t, "mailbox_transport = $virtual_transport\n")
	before, _ := readSettings(t.Context(), "-n")
	old := Settings{"mailbox_transport": "$virtual_transport", "virtual_transport": ""}
	if err := errors.Join(Connect(t.Context(), old, Transport([]string{"[::1]:2525"})), Disconnect(t.Context(), old)); err != nil {
		t.Fatal(err)
	}
	if after, _ := readSettings(t.Context(), "-n"); !maps.Equal(after, before) {
		t.Errorf("the settings are %q, but were %q", after, before)
	}
}

func TestAWayThatMailraftCannotReplaceIsRefused(t *testing.T) {
	for text, cause := range map[string]string{
		"transport_maps = inline:{ a.example=smtp:x, example.org=lmtp:x }\nmailbox_transport = lmtp:x": "example.org",
		"mailbox_command = /usr/bin/spamc -e /usr/lib/dovecot/dovecot-lda":                             "milter",
		"home_mailbox = Maildir/": "root",
	} {
		useConfig(t, text+"\n")
		if _, err := FindWays(t.Context(), []string{"anna@example.org", "root"}, nil); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("%s: got %v, want an error that names %s", text, err, cause)
		}
	}
}

func TestSamplesHaveTheFormsThatOnlyTheOldAgentMayKnow(t *testing.T) {
	for text, want := range map[string][]string{
		"virtual_transport = lmtp:x\nrecipient_delimiter = +-":  nil,
		"virtual_transport = dovecot\nrecipient_delimiter = +-": {"anna+detail@example.org", "anna-detail@example.org", "anna@example.org"},
		"mailbox_command = /usr/lib/dovecot/dovecot-lda":        {"no-account@mx.example.org"},
	} {
		useConfig(t, text+"\n")
		if ways, err := FindWays(t.Context(), []string{"anna@example.org", "no-account"}, nil); err != nil || !slices.Equal(ways.Samples, want) {
			t.Errorf("%s: got %q, want %q: %v", text, ways.Samples, want, err)
		}
	}
}
