package postfix

import (
	"fmt"
	"strings"
	"testing"
)

func TestLMTPClientSettingsAreNotSilentlyDropped(t *testing.T) {
	const (
		route      = "virtual_transport = lmtp:unix:private/x\n"
		tableRoute = "transport_maps = inline:{example.org=lmtp:unix:private/x}\n"
		generic    = "lmtp_generic_maps = inline:{anna@example.org=u1001@example.org}\n"
		services   = "mapped unix - - n - - lmtp -o lmtp_generic_maps=static:x\nplain unix - - n - - lmtp -o lmtp_generic_maps=\n"
	)
	for _, tt := range []struct{ mainCF, wantErr, wantNote string }{
		{mainCF: route + generic, wantErr: "postconf -P lmtp/unix/lmtp_generic_maps="},
		{mainCF: tableRoute + generic, wantErr: "lmtp_generic_maps"},
		{mainCF: "virtual_transport = mapped:unix:private/x\n", wantErr: "postconf -P mapped/unix/"},
		{mainCF: route + "lmtp_body_checks = static:IGNORE\n", wantNote: "lmtp_body_checks"},

		{mainCF: route},
		{mainCF: "virtual_transport = plain:unix:private/x\n" + generic},
		{mainCF: "virtual_transport = dovecot\nrelay_transport = lmtp:inet:192.0.2.99:24\n" + generic},
	} {
		useConfig(t, tt.mainCF)
		addServices(t, services)
		routes, err := DetectRoutes(t.Context(), testUsers, testListeners)
		if (err == nil) != (tt.wantErr == "") || !strings.Contains(fmt.Sprint(err), tt.wantErr) {
			t.Errorf("%s: got %v, want %q", tt.mainCF, err, tt.wantErr)
		}
		if notes := strings.Join(routes.Notes, "\n"); (notes == "") != (tt.wantNote == "") || !strings.Contains(notes, tt.wantNote) {
			t.Errorf("%s: got notes %q, want %q", tt.mainCF, notes, tt.wantNote)
		}
	}
}

func TestLaterGenericMapsAreNotABypass(t *testing.T) {
	useConfig(t, "transport_maps = inline:{example.org=lmtp:unix:private/x}\n")
	originals := Settings{}
	connect(t, originals, members)

	if err := configure(t.Context(), "-e", "lmtp_generic_maps=static:x"); err != nil {
		t.Fatal(err)
	}
	if err := CheckConnected(t.Context(), originals, testUsers, testListeners); err != nil {
		t.Error(err)
	}
}

func TestLostRecipientVerificationIsNoted(t *testing.T) {
	const verifies = "\nsmtpd_recipient_restrictions = reject_unverified_recipient"
	for text, wantNotes := range map[string]int{
		"mailbox_transport = lmtp:unix:private/x" + verifies:    1,
		"virtual_transport = lmtp:[127.0.0.1]:10025" + verifies: 1,
		"virtual_transport = lmtp:unix:private/x" + verifies:    0,
		"mailbox_transport = lmtp:unix:private/x":               0,
	} {
		useConfig(t, text+"\n")
		if routes, err := DetectRoutes(t.Context(), testUsers, testListeners); err != nil || len(routes.Notes) != wantNotes {
			t.Errorf("%s: got %q, %v; want %d notes", text, routes.Notes, err, wantNotes)
		}
	}
}
