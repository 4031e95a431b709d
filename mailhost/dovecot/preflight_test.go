package dovecot

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/hosttest"
)

func TestNestedNamespacesAreChecked(t *testing.T) {
	const archive = "namespace a {; location = maildir:/srv/archive/%u; prefix = A/; }"
	inIMAP := func(lines string) string { return "protocol imap {; " + lines + "; }" }
	for lines, want := range map[string]string{
		inIMAP(archive): "namespace a in protocol imap has its own location",
		"remote 192.0.2.0/24 {; " + inIMAP(archive) + "; }":         "its own location",
		inIMAP("namespace a {; mail_path = /srv/a; prefix = A/; }"): "its own location",
		inIMAP(" namespace {; prefix = S/; type = shared; }"):       "namespace in protocol imap is shared",

		inIMAP("namespace v {; location = virtual:/etc/v; prefix = V/; }"):                           "<nil>",
		inIMAP("namespace v {; mail_driver = virtual; mail_path = /etc/v; prefix = V/; }"):           "<nil>",
		inIMAP("namespace a {; disabled = yes; location = maildir:/srv/a; prefix = A/; }"):           "<nil>",
		inIMAP("namespace old {; alias_for =; location =; prefix = mail/; }"):                        "<nil>",
		inIMAP("namespace inbox {; list = yes; location =; prefix =; }"):                             "<nil>",
		"namespace s {; prefix = S/; type = shared; }; " + inIMAP("namespace s {; type = shared; }"): "<nil>",
		"protocol doveadm {; " + archive + "; }":                                                     "<nil>",
	} {
		if _, err := planPair(t, newSiteWith(t, lines)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}
}

func TestLaterNestedNamespaceIsNotMistakenForMissingSettings(t *testing.T) {
	h := hosttest.New(t, hosttest.BaseSite)
	plan, err := planPair(t, h)
	h.Must(err)
	h.Must(plan.Apply(t.Context()))
	h.Must(CheckNestedNamespaces(t.Context(), doveadm.Server{}))

	h.Outputs["doveconf -aP"] += "protocol imap {\nnamespace a {\nlocation = maildir:/srv/a\nprefix = A/\n}\n}\n"
	h.Must(CheckSetup(t.Context(), doveadm.Server{}))
	if CheckNestedNamespaces(t.Context(), doveadm.Server{}) == nil {
		t.Error("the watchdog wouldn't report the namespace either")
	}
}
