//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/smtp"
	"net/textproto"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// Sites migrating from Postfix bring their lookup tables with them. This file
// loads the same tables into Postfix and mailraft, sends a message to each
// address through both, and compares the recipients seen by the next hops.

const (
	siteVirtual = `info@corp.test   anna@corp.test
team@corp.test   info@corp.test, bob@corp.test, friend@far.test
bob@corp.test    bob@corp.test, bob@far.test
bills@corp.test  anna+Bills@corp.test
@old.test        @corp.test
boss@old.test    anna@corp.test
cy@shop.test     cy@shop.test
@shop.test       anna@corp.test
`
	siteMailboxes = "anna@corp.test x\nbob@corp.test x\ncy@shop.test x\n"
	siteRelayed   = "pat@backup.test OK\n"

	siteMain = `mydestination =
mynetworks =
recipient_delimiter = +-
virtual_mailbox_domains = corp.test, shop.test
virtual_alias_domains = old.test
virtual_alias_maps = texthash:DIR/virtual
virtual_mailbox_maps = texthash:DIR/vmailbox
virtual_transport = smtp:SINK
relay_domains = backup.test
relay_recipient_maps = texthash:DIR/relay_recipients
relay_transport = smtp:SINK
relayhost = SINK
smtpd_error_sleep_time = 0
in_flow_delay = 0
smtpd_relay_restrictions = reject_unauth_destination
`
)

var siteAddresses = strings.Fields(`anna@corp.test anna+Lists@corp.test anna-Shop@corp.test nobody@corp.test ANNA@corp.test
	info@corp.test info+Shop@corp.test bills@corp.test team@corp.test bob@corp.test bob+X@corp.test
	anna@old.test anna+Lists@old.test bob@old.test team@old.test boss@old.test nobody@old.test
	cy@shop.test cy+X@shop.test typo@shop.test typo+X@shop.test
	pat@backup.test pat+X@backup.test nobody@backup.test friend@far.test`)

const (
	rejectedAtRCPT = "refused"
	siteSender     = "sender@far.test"
)

// siteDifferences lists the addresses that mailraft deliberately handles differently.
var siteDifferences = map[string]struct{ postfix, mailraft string }{
	// A listed mailbox is delivered with the directory's spelling.
	"ANNA@corp.test": {postfix: "ANNA@corp.test", mailraft: "anna@corp.test"},
	// Another provider may not support subaddresses.
	"bob+X@corp.test": {postfix: "bob+X@corp.test bob+X@far.test", mailraft: "bob+X@corp.test bob@far.test"},
	// Postfix accepts every address in an alias domain, and leaves it to the
	// mailbox server to reject them.
	"nobody@old.test": {postfix: "nobody@corp.test", mailraft: rejectedAtRCPT},
}

func TestSameTablesAsPostfix(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Members: 1, Params: slowTakeover})
	old := newNextHop(t)
	behindPostfix, behindMailraft := startRecorder(t), startRecorder(t)

	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+behindMailraft.addr)
	b.cli("directory", "next-hop", "add", "lmtp://"+behindMailraft.addr, "--keep-detail")
	for _, domain := range []string{"corp.test", "old.test", "shop.test"} {
		b.cli("directory", "domain", "add", domain, "--database", "DB2", "--delimiters", "+-")
	}
	for _, domain := range []string{"backup.test", "*"} {
		b.cli("directory", "domain", "add", domain, "--next-hop", "smtp://"+behindMailraft.addr)
	}
	for _, table := range []struct{ name, text string }{
		{name: "virtual", text: siteVirtual}, {name: "vmailbox", text: siteMailboxes}, {name: "relay_recipients", text: siteRelayed},
	} {
		writeText(t, filepath.Join(old.dir, table.name), table.text, 0o644)
		b.cli("directory", "import", filepath.Join(old.dir, table.name))
	}
	sink := "[" + strings.Replace(behindPostfix.addr, ":", "]:", 1)
	old.startPostfix(b, strings.ReplaceAll(siteMain, "SINK", sink), "smtp unix - - n - - smtp\nscache unix - - n - 1 scache\n")

	for _, address := range siteAddresses {
		behindPostfix.send(b, old.Addr, address)
		behindMailraft.send(b, b.Members[0].SMTP, address)
	}
	b.eventually("both queues are empty", func() error {
		if log := old.Log(); strings.Count(log, ": removed\n") < len(behindPostfix.accepted) {
			return fmt.Errorf("%w: Postfix has mail", errNotYet)
		}
		if list := b.cli("message", "list"); strings.Contains(list, siteSender) {
			return fmt.Errorf("%w: %s", errNotYet, list)
		}
		return nil
	})
	for _, address := range siteAddresses {
		postfix, mailraft := behindPostfix.finalRecipients(address), behindMailraft.finalRecipients(address)
		want, isDifferent := siteDifferences[address]
		if !isDifferent {
			want.postfix, want.mailraft = postfix, postfix
		}
		if postfix != want.postfix || mailraft != want.mailraft || mailraft == "" {
			t.Errorf("%s: Postfix: %q, mailraft: %q", address, postfix, mailraft)
		}
	}
}

// recorder is an SMTP and LMTP server that accepts all mail and records the recipients.
type recorder struct {
	addr string
	// accepted maps each address to the subject of the message that the
	// upstream server accepted for it. Each attempt uses a unique subject,
	// because on a busy machine a failed attempt may still be delivered.
	accepted map[string]string

	mu         sync.Mutex
	recipients map[string][]string // recipients by subject
}

func startRecorder(t *testing.T) *recorder {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	r := &recorder{addr: l.Addr().String(), accepted: map[string]string{}, recipients: map[string][]string{}}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go r.serve(textproto.NewConn(c))
		}
	}()
	return r
}

func (r *recorder) serve(c *textproto.Conn) {
	defer c.Close()
	var recipients []string
	isLMTP := false
	_ = c.PrintfLine("220 recorder.test")
	for line, err := c.ReadLine(); err == nil; line, err = c.ReadLine() {
		replies := 1
		switch verb, rest, _ := strings.Cut(line, " "); verb {
		case "LHLO":
			isLMTP = true
		case "MAIL":
			recipients = nil
		case "RCPT":
			recipients = append(recipients, strings.Trim(strings.TrimPrefix(rest, "TO:"), "<>"))
		case "DATA":
			_ = c.PrintfLine("354 go on")
			lines, err := c.ReadDotLines()
			if err != nil {
				return
			}
			for _, text := range lines {
				if subject, ok := strings.CutPrefix(text, "Subject: "); ok {
					r.record(subject, recipients)
				}
			}
			if isLMTP {
				replies = len(recipients)
			}
		case "QUIT":
			_ = c.PrintfLine("221 bye")
			return
		}
		for range replies {
			_ = c.PrintfLine("250 2.0.0 ok")
		}
	}
}

func (r *recorder) record(subject string, ends []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.recipients[subject] = append(r.recipients[subject], ends...)
}

// finalRecipients returns the recipients that mail for address was delivered
// to, or rejectedAtRCPT.
func (r *recorder) finalRecipients(address string) string {
	subject, ok := r.accepted[address]
	if !ok {
		return rejectedAtRCPT
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(slices.Sorted(slices.Values(r.recipients[subject])), " ")
}

// send sends a message to the upstream server, retrying until it's accepted or
// permanently rejected.
func (r *recorder) send(b *boundary, server, address string) {
	attempt := 0
	b.eventually("an answer for "+address, func() error {
		attempt++
		subject := fmt.Sprint(address, " ", attempt)
		err := smtp.SendMail(server, nil, siteSender, []string{address}, []byte("Subject: "+subject+"\r\n\r\ntext\r\n"))
		var reply *textproto.Error
		switch {
		case err == nil:
			r.accepted[address] = subject
		case errors.As(err, &reply) && reply.Code >= 500: // refused
		default:
			return fmt.Errorf("%w: %w", errNotYet, err)
		}
		return nil
	})
}
