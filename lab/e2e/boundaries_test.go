//go:build e2e

package e2e

import (
	"errors"
	"net/smtp"
	"net/textproto"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/page"
)

// TestConnectedBoundaries connects two clusters using both methods in
// docs/queue/members.md. Either cluster must accept a message with recipients
// in both, and each recipient must get it once, in the cluster that hosts their
// mailbox.
func TestConnectedBoundaries(t *testing.T) {
	t.Parallel()
	west, east := startRegion(t, "west.example", "wanda"), startRegion(t, "east.example", "emil")
	west.connect(east)
	east.connect(west)
	recipients := []string{"wanda@example.org", "emil@example.org", "info@west.example", "sales@east.example"}
	for _, r := range []*region{west, east} {
		text := "Subject: through " + r.Domain + "\r\n\r\nhello\r\n"
		if err := smtp.SendMail(r.Members[0].SMTP, nil, "you@example.net", recipients, []byte(text)); err != nil {
			t.Fatalf("%s rejected the message: %v", r.Domain, err)
		}
	}
	for _, r := range []*region{west, east, west} { // mail from the east region can arrive after the first check
		r.awaitEmptyQueue()
	}
	west.checkMailboxes(map[string]int{"wanda": 2, "info": 2, "emil": 0, "sales": 0})
	east.checkMailboxes(map[string]int{"wanda": 0, "info": 0, "emil": 2, "sales": 2})
	if err := smtp.SendMail(west.Members[0].SMTP, nil, "you@example.net", []string{"nobody@example.org"}, nil); !isReply(err, 550) {
		t.Errorf("unknown recipient in the shared domain: got %v, want 550", err)
	}
}

func isReply(err error, code int) bool {
	var reply *textproto.Error
	return errors.As(err, &reply) && reply.Code == code
}

// region is a cluster with its own domain, plus one user in the shared domain
// example.org.
type region struct {
	*boundary
	user string
}

func startRegion(t *testing.T, domain, user string) *region {
	t.Helper()
	b := startWithOptions(t, loopback.Options{Members: 1, Domain: domain, Params: slowTakeover})
	b.cli("directory", "domain", "add", "example.org", "--database", "DB1")
	b.cli("directory", "mailbox", "add", user+"@example.org", "--database", "DB1")
	return &region{boundary: b, user: user}
}

// connect runs the documented commands to route the other region's mail to it.
func (r *region) connect(other *region) {
	r.t.Helper()
	p := page.Read(r.t, "queue/members").Replace("mx.east.example:25", other.Members[0].SMTP,
		"east.example", other.Domain, "emil", other.user)
	for _, block := range p.Section("Connect two clusters") {
		r.runCommands(block)
	}
}

// runCommands runs a code block from the docs, which may contain only mailraft
// commands.
func (b *boundary) runCommands(block string) {
	b.t.Helper()
	for line := range strings.Lines(block) {
		command, _, _ := strings.Cut(line, "#")
		b.cli(strings.Fields(command)[1:]...)
	}
}

// checkMailboxes checks the message count of each mailbox in want.
func (r *region) checkMailboxes(want map[string]int) {
	r.t.Helper()
	for name, n := range want {
		if files, err := r.findMail(name); err != nil || len(files) != n {
			r.t.Errorf("%s has %d messages for %s, want %d: %v", r.Domain, len(files), name, n, err)
		}
	}
}
