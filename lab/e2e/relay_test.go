//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// Postfix relays to mailraft using STARTTLS with certificate verification, and
// is also mailraft's next hop. DSNs must work in both directions: each sender
// gets the requested DSNs exactly once, from the responsible server.
func TestPostfixOnBothSides(t *testing.T) {
	t.Parallel()
	n := newNextHop(t)
	listen := freePort(t)
	b := startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: func(i int, text string) string {
		if i > 0 {
			return text
		}
		return text + fmt.Sprintf("\n[[smtp.listener]]\nlisten = %q\nrole = \"internal\"\ntls = \"required\"\ntls-cert = %q\ntls-key = %q\nrelay-networks = [\"127.0.0.1\"]\n",
			listen, filepath.Join(n.dir, "server.pem"), filepath.Join(n.dir, "server.key"))
	}})
	n.startPostfix(b, relayMain+"relayhost = [127.0.0.1]:"+portOf(t, listen)+"\n", relayServices)
	b.cli("directory", "domain", "add", "far.test", "--next-hop", "smtp://"+n.Addr)
	b.cli("directory", "domain", "add", "staff.test", "--database", "DB1") // has no mailboxes

	// Postfix relays these to mailraft: one mailbox exists, one must not be reported, one is unknown.
	runCommand(t, "python3", "testdata/dsn.py", "send", "127.0.0.1", portOf(t, n.Addr), "asks@example.test", "carl@example.test=SUCCESS,FAILURE", "quiet@example.test=NEVER", "gone@staff.test=FAILURE")
	// mailraft relays these to Postfix.
	runCommand(t, "python3", "testdata/dsn.py", "send", "127.0.0.1", portOf(t, b.Members[1].SMTP), "wants@example.test", "ann@far.test=SUCCESS", "later@far.test=FAILURE", "nobody@far.test=FAILURE")

	if text := b.awaitMessage("carl"); !strings.Contains(text, "with ESMTPS id") || !strings.Contains(text, "the body") {
		t.Errorf("unexpected message from Postfix:\n%s", text)
	}
	b.awaitMessage("quiet")
	n.awaitMessage(b, "ann")
	n.awaitMessage(b, "later")
	// The ORCPT format shows which server generated a DSN.
	for who, want := range map[string][]string{
		"asks": {
			"delivered 2.0.0 rfc822; carl@example.test rfc822; was+carl@example.test text/rfc822-headers",
			"failed 5.1.1 rfc822; gone@staff.test rfc822;was+gone@staff.test message/rfc822",
		},
		"wants": {
			"delivered 2.0.0 rfc822; ann@far.test RFC822;was+ann@far.test text/rfc822-headers",
			"failed 5.1.1 rfc822; nobody@far.test rfc822; was+nobody@far.test message/rfc822",
		},
	} {
		b.eventually(who+" gets its reports", func() error {
			if got := b.reports(who); !slices.Equal(got, want) {
				return fmt.Errorf("%w: %q", errNotYet, got)
			}
			return nil
		})
	}
}

func portOf(t *testing.T, addr string) string {
	t.Helper()
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	return port
}

const relayMain = `mydestination =
mynetworks = 127.0.0.0/8
local_recipient_maps =
smtpd_relay_restrictions = permit_mynetworks, reject
smtp_tls_security_level = secure
smtp_tls_CAfile = DIR/ca.pem
smtp_tls_secure_cert_match = postfix.example.test
smtp_tls_session_cache_database =
virtual_mailbox_domains = far.test
virtual_mailbox_base = DIR/mail
virtual_mailbox_maps = texthash:DIR/mailboxes
virtual_uid_maps = static:UID
virtual_gid_maps = static:GID
virtual_minimum_uid = 1
`

const relayServices = `virtual unix - n n - - virtual
smtp unix - - n - - smtp
tlsmgr unix - - n 1000? 1 tlsmgr
`
