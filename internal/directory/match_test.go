package directory

import (
	"strings"
	"testing"

	"mailraft/internal/mail"
)

// site returns a directory that covers everything Postfix's lookup tables can express.
func site() *tables {
	l := example()
	for _, name := range []string{"all.example", "old.example", "older.example", "ping.example", "pong.example", "ask2.example",
		"sold.example"} {
		l.domain(Domain{Name: name, Kind: Accepted, Database: "DB1", Delimiters: "+-"})
	}
	l.domain(Domain{Name: "ask.example", Kind: Accepted, Database: "DB2", Verify: true})
	l.domain(Domain{Name: "backup.example", Kind: Relay, NextHop: "smtp://primary:25", ListedOnly: true})
	l.mailbox(Mailbox{Address: "Cy@all.example", Database: "DB1", Aliases: []string{"c@all.example"}})
	l.mailbox(Mailbox{Address: "dan@all.example", Database: "DB1"})
	l.mailbox(Mailbox{Address: "anna+own@corp.example", Database: "DB1"})
	l.mailbox(Mailbox{Address: "Pat@backup.example", Aliases: []string{"p@corp.example"}})
	l.group("cy@all.example", "CY@all.example", "cy@far.example")
	l.group("eve@ask.example", "eve@ask.example", "eve@far.example")
	l.group("bills@corp.example", "anna+Bills@corp.example")
	l.group("*@all.example", "bob@corp.example")
	l.group("*@ask.example", "bob@corp.example")
	l.group("*@old.example", "*@corp.example")
	l.group("*@older.example", "*@old.example")
	l.group("*@ping.example", "*@pong.example")
	l.group("*@pong.example", "*@ping.example")
	l.group("*@ask2.example", "*@ask.example")
	l.group("*@sold.example", "*@far.example")
	l.group("boss@old.example", "bob@corp.example")
	return l
}

func TestRoutingForUntrustedClient(t *testing.T) {
	for address, want := range map[string]string{
		"typo@all.example":        "bob@corp.example",
		"*@all.example":           "bob@corp.example",
		"dan@all.example":         "dan@all.example",
		"new@ask.example":         "new@ask.example", // only the mailbox server knows whether it exists
		"x%far@all.example":       "refused",
		"anna@older.example":      "anna@corp.example",
		"boss@older.example":      "bob@corp.example",
		"typo@old.example":        "refused",
		"*@old.example":           "refused",
		"typo@sold.example":       "typo@far.example", // only the foreign domain knows its users
		"x%y@sold.example":        "refused",
		"anna@ping.example":       "refused",
		"cy@all.example":          "Cy@all.example, cy@far.example",
		"c+X@all.example":         "Cy@all.example +X, cy@far.example",
		"eve@ask.example":         "eve@ask.example, eve@far.example",
		"pat+X@backup.example":    "Pat+X@backup.example",
		"p@corp.example":          "Pat@backup.example",
		"typo@backup.example":     "refused",
		"Bob+Go+On@corp.example":  "bob@corp.example +Go+On",
		"bob+@corp.example":       "bob@corp.example",
		"bob-x@corp.example":      "refused",
		"dan-Shop@all.example":    "dan@all.example -Shop",
		"dan-request@all.example": "bob@corp.example",
		"sales+X@corp.example":    "anna@corp.example +X",
		"sales+own@corp.example":  "anna@corp.example", // anna+own is another mailbox
		"nested+X@corp.example":   "anna@corp.example +X, bob@corp.example +X, friend@partner.example, else@far.example",
		"two+a%b@corp.example":    "refused",
		"bills+X@corp.example":    "anna@corp.example +Bills",
		"Reply+AbC@any.example":   "reply+AbC@any.example",
	} {
		a, _ := mail.ParseAddress(address)
		got := []string{"refused"}
		if Verify(site(), a, false) == nil {
			got = nil
			for _, r := range resolveInSteps(t, site(), []string{address}, 2) {
				got = append(got, strings.TrimSpace(r.Address+" "+r.Detail))
			}
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %s", address, got, want)
		}
	}
}

func TestPendingRecipientIsNotExpandedAgain(t *testing.T) {
	for address, want := range map[string]string{
		"Cy@all.example":      "DB1", // the copy kept by a forward
		"eve@ask.example":     "DB2",
		"removed@all.example": "", // not the catch-all
		"two@corp.example":    "",
		"gone@backup.example": "smtp://primary:25",
	} {
		if r, _ := Relocate(site(), address, true); r.Database+r.NextHop.String() != want {
			t.Errorf("%s: got %+v, want %q", address, r, want)
		}
	}
}

func TestGroupMemberThatMatchesItsOwnGroup(t *testing.T) {
	for _, tt := range []struct{ group, member, recipient, want string }{
		{"anna@old.example", "anna@old.example", "anna@old.example", "anna@corp.example"},
		{"shop@all.example", "shop@all.example", "shop@all.example", "bob@corp.example"},
		{"bob+x@corp.example", "bob+x@corp.example", "bob+x@corp.example", "bob@corp.example"},
		{"own@ask.example", "own@ask.example", "own@ask.example", "own@ask.example"},
		{"*@corp.example", "postmaster@corp.example", "typo@corp.example", "postmaster@corp.example"},
		{"*@corp.example", "postmaster@corp.example", "postmaster@corp.example", "postmaster@corp.example"},
		{"*@corp.example", "postmaster@old.example", "typo@corp.example", "postmaster@corp.example"},
		{"abuse@all.example", "postmaster@all.example", "abuse@all.example", "bob@corp.example"}, // no loop, so it's caught
	} {
		l := site()
		l.group(tt.group, tt.member, "phone@far.example")
		if got := resolveInSteps(t, l, []string{tt.recipient}, 10); len(got) != 2 || got[0].Kind != ToMailbox || got[0].Address != tt.want {
			t.Errorf("%+v: got %q", tt, texts(got))
		}
	}
}

func TestAliasDomainTargetIsVerified(t *testing.T) {
	r, ok := NeedsVerification(site(), mail.Address{Local: "new", Domain: "ask2.example"})
	if !ok || r.Address != "new@ask.example" {
		t.Errorf("got %+v, %t", r, ok)
	}
}
