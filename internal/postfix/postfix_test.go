package postfix

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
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
		t.Skip("Postfix is not installed")
	}
	dir := t.TempDir()
	for name, text := range map[string]string{"main.cf": "myhostname = mx.example.org\n" + text, "master.cf": masterFile} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("MAIL_CONFIG", dir)
}

func TestEachWayToDovecotIsFoundAndRestored(t *testing.T) {
	for text, want := range map[string]Settings{
		"": {},
		"virtual_transport = lmtp:unix:private/dovecot-lmtp": {"virtual_transport": "lmtp:unix:private/dovecot-lmtp"},
		"virtual_transport = dovecot":                        {"virtual_transport": "dovecot"},
		"virtual_mailbox_maps = static:x":                    {"virtual_transport": ""},
		"mailbox_command = /usr/lib/dovecot/dovecot-lda":     {"mailbox_transport": ""},
		"mailbox_transport = $ours\nours = lmtp:[::1]:24":    {"mailbox_transport": "$ours"},
		"transport_maps = inline:{other.example=lmtp:x}":     {},
	} {
		t.Run(text, func(t *testing.T) {
			useConfig(t, text+"\n")
			before, _ := readSettings(t.Context(), "-n")
			found, err := FindTransports(t.Context(), []string{"anna@example.org"})
			if err != nil || !maps.Equal(found, want) {
				t.Fatalf("found %q, want %q: %v", found, want, err)
			}
			if err := Connect(t.Context(), found, Transport([]string{"[::1]:2525"})); err != nil {
				t.Fatal(err)
			}
			if left, _ := FindTransports(t.Context(), nil); len(left) > 0 {
				t.Errorf("%q still lead to Dovecot", left)
			}
			if err := Disconnect(t.Context(), found); err != nil {
				t.Fatal(err)
			}
			if after, _ := readSettings(t.Context(), "-n"); !maps.Equal(after, before) {
				t.Errorf("the settings are %q, but were %q", after, before)
			}
		})
	}
}

func TestATableThatLeadsToDovecotIsRefused(t *testing.T) {
	useConfig(t, "transport_maps = inline:{ a.example=smtp:x, example.org=lmtp:unix:private/dovecot-lmtp }\n")
	if _, err := FindTransports(t.Context(), []string{"anna@example.org"}); err == nil || !strings.Contains(err.Error(), "example.org") {
		t.Errorf("got %v, want an error that names the domain", err)
	}
}
