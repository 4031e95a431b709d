package dovecot

import (
	"strings"
	"testing"

	"mailraft/mailhost/hosttest"
)

func TestCleartextExceptionDoesNotBlockAConnectedServer(t *testing.T) {
	const trusted = "login_trusted_networks = 192.0.2.80\n"
	s := &Setup{Version: "2.4", site: parseSettings(trusted + "ssl = yes"), current: parseSettings(trusted + "ssl = required")}
	if err := s.CheckCleartextLogins(); err != nil {
		t.Error(err)
	}
}

func TestIneffectiveTLSRulesAreNoted(t *testing.T) {
	for lines, wantNote := range map[string]bool{
		"ssl = no": true,
		"ssl = required; remote 192.0.2.80 {; ssl = yes; }":                         true,
		"auth_allow_cleartext = yes; protocol pop3 {; auth_allow_cleartext = no; }": true,
		"ssl = yes":                            false,
		"auth_allow_cleartext = yes; ssl = no": false,
		"protocol lmtp {; ssl = no; }":         false,
		"ssl = required; remote 192.0.2.80 {; auth_allow_cleartext = yes; ssl = yes; }": false,
	} {
		h := hosttest.New(t, "dovecot-2.4")
		h.Outputs["doveconf -aP"] = strings.ReplaceAll(lines, "; ", "\n") + "\n" + h.Outputs["doveconf -aP"] // the first value counts
		plan, err := planPair(t, h)
		h.Must(err)
		if notes := strings.Join(plan.Notes, "\n"); strings.Contains(notes, "without TLS") != wantNote {
			t.Errorf("%s: got notes %q", lines, notes)
		}
	}
}

func TestTrustedLMTPClientsAreNotACleartextException(t *testing.T) {
	site := parseSettings("ssl = yes\nprotocol lmtp {\nlogin_trusted_networks = 192.0.2.80\n}")
	s := &Setup{Version: "2.4", site: site, current: site}
	if err := s.CheckCleartextLogins(); err != nil {
		t.Error(err)
	}
}
