package remote

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"mailraft/internal/directory"
)

// Verification doesn't send a message, and shares its connections with deliveries.
func TestVerifyRecipient(t *testing.T) {
	for _, scheme := range []string{"lmtp", "smtp"} {
		t.Run(scheme, func(t *testing.T) {
			f := &fakeServer{lmtp: scheme == "lmtp", script: script{
				"RCPT no@example.org": "550 5.1.1 unknown", "RCPT grey@example.org": "450 4.2.0 greylisted", `RCPT "a b"@example.org`: "550 5.1.1 unknown"}}
			tr, addr := newTransport(t), ""
			addr = scheme + "://" + f.listen(t)
			for _, c := range []struct{ recipient, want string }{{"anna@example.org", "250"}, {"no@example.org", "550 5.1.1 unknown"},
				{"grey@example.org", "450 4.2.0 greylisted"}, {`"a b"@example.org`, "550 5.1.1 unknown"}} {
				r, err := tr.VerifyRecipient(t.Context(), directory.Addr(addr), c.recipient)
				if err != nil || !strings.HasPrefix(r.String(), c.want) {
					t.Errorf("%s: got %q, %v, want %s", c.recipient, r.String(), err, c.want)
				}
			}
			wantResults(t, send(t, tr, newAttempt(addr, "anna@example.org")), "250")
			f.wantConnections(t, 1)
			f.wantMessages(t, 1)
			if got := f.commandsReceived(); !strings.HasPrefix(got[1], "MAIL FROM:<>") || got[3] != "RSET" {
				t.Errorf("commands %q", got)
			}
			if r, err := tr.VerifyRecipient(t.Context(), directory.Addr(addr), "ärger@example.org"); err != nil || r.Enhanced != "5.6.7" {
				t.Errorf("without SMTPUTF8: got %q, %v", r.String(), err)
			}
		})
	}
}

func TestVerifyRecipientWithoutReply(t *testing.T) {
	for name, c := range map[string]struct {
		script script
		want   string
	}{
		"null reverse-path refused": {script{"MAIL": "550 5.7.1 no bounces"}, "rejected MAIL FROM:<>: SMTP error 550"},
		"no service":                {script{"connect": "554 5.3.2 no service"}, "no service"},
		"connection lost":           {script{"RCPT a@example.org": hangUp}, "no reply to RCPT"},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{script: c.script}
			r, err := newTransport(t).VerifyRecipient(t.Context(), directory.Addr("smtp://"+f.listen(t)), "a@example.org")
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %q, %v, want an error with %q", r.String(), err, c.want)
			}
		})
	}
}

// Mailbox servers close idle connections and limit the number of transactions
// per connection.
func TestVerifyRecipientRetriesOnNewConnection(t *testing.T) {
	f := &fakeServer{script: script{"again MAIL": "421 4.7.0 too many transactions", "again RCPT": "550 5.7.1 too many messages"}}
	tr, addr := newTransport(t), "smtp://"+f.listen(t)
	for range 3 {
		if r, err := tr.VerifyRecipient(t.Context(), directory.Addr(addr), "anna@example.org"); err != nil || r.Code != 250 {
			t.Errorf("got %q, %v", r.String(), err)
		}
	}
}

func TestSessionIsClosedBeforeServerPenalizesRejections(t *testing.T) {
	f := &fakeServer{script: script{"RCPT no@example.org": "550 5.1.1 unknown"}}
	tr, addr := newTransport(t), "smtp://"+f.listen(t)
	for range maxRejections + 1 {
		if _, err := tr.VerifyRecipient(t.Context(), directory.Addr(addr), "no@example.org"); err != nil {
			t.Fatal(err)
		}
	}
	f.wantConnections(t, 2)
}

func TestVerifyRecipientTreatsAddressesAndRepliesLikeDelivery(t *testing.T) {
	f := &fakeServer{script: script{ // doesn't offer SMTPUTF8
		"RCPT no@xn--bcher-kva.example": "550 5.1.1 unknown",
		"RCPT bob@example.org":          "550 Client host rejected: Access denied",
	}}
	tr, addr := newTransport(t), "smtp://"+f.listen(t)
	for recipient, want := range map[string]int{"anna@bücher.example": 250, "no@bücher.example": 550, "bob@example.org": 451} {
		if r, err := tr.VerifyRecipient(t.Context(), directory.Addr(addr), recipient); err != nil || r.Code != want {
			t.Errorf("%s: got %q, %v, want %d", recipient, r.String(), err, want)
		}
	}
}

func TestVerifyRecipientTriesOtherAddresses(t *testing.T) {
	for _, first := range []script{{"connect": "421 4.3.2 later"}, {"RCPT a@x.test": "451 4.3.0 later"}} {
		tr := mxTransport(t, &fakeServer{script: first}, &fakeServer{})
		tr.LookupIP = func(context.Context, string, string) ([]netip.Addr, error) {
			return []netip.Addr{netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.3")}, nil
		}
		if r, err := tr.VerifyRecipient(t.Context(), directory.Addr("smtp://127.0.0.2:"+tr.MXPort), "a@x.test"); err != nil || r.Code != 250 {
			t.Errorf("%v: got %q, %v", first, r.String(), err)
		}
	}
}
