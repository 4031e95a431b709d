//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/mail"
	"net/smtp"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/lab/internal/postfix"
	"mailraft/mailhost/doveadm"
	hostdovecot "mailraft/mailhost/dovecot"
	hostpostfix "mailraft/mailhost/postfix"
)

// comparedTransports lists the Postfix delivery configurations to compare. LMTP
// and DIR are placeholders for Dovecot's address and directory.
var comparedTransports = []struct {
	name, main, service string
	isSorted            bool // the rule for X-Original-To works
}{
	{"LMTP", "virtual_transport = old:inet:LMTP", "- n - - lmtp", false},
	{"LMTP for single recipients", "virtual_transport = old:inet:LMTP" + singly, "- n - - lmtp", false},
	{"LMTP with flags", "virtual_transport = old:inet:LMTP" + singly, "- n - - lmtp flags=O", true},
	{"pipe", "virtual_transport = old" + singly, "n n - - pipe flags=DRhu" + lda, false},
	{"pipe in a table", "transport_maps = inline:{dovecot.test=old}" + singly, "n n - - pipe flags=DORhu" + lda, true},
}

const (
	singly = "\nold_destination_recipient_limit = 1"
	lda    = " user=nobody argv=/usr/lib/dovecot/dovecot-lda -c DIR/dovecot.conf -f ${sender} -a ${recipient} -d ${user}"
)

// comparedMail is sent through each transport. Looking up the user "broken"
// kills the Dovecot process.
var comparedMail = []struct {
	subject, to, body string
	stored            int
}{
	{"broken account", "broken", "text", 0},
	{"one user", "ann", "text", 1},
	{"two users", "ann bob", "text", 2},
	{"alias", "sales", "text", 1},
	{"catch-all", "unknown", "text", 1},
	{"group", "team", "text", 2},
	{"detail", "ann+shop", "text", 1},
	{"dots and 8 bits", "bob", ".\r\n..\r\nFrom Köln", 1},
}

const comparedDovecot = `mail_plugins = quota
lmtp_rcpt_check_quota = yes
service lmtp {
  user = root
}
protocol !doveadm {
  mail_plugins = quota sieve
}
plugin {
  quota = maildir
  sieve_default = DIR/etc/default.sieve
}
userdb {
  driver = passwd-file
  args = username_format=%n DIR/etc/broken
}
`

const comparedPostfix = `virtual_mailbox_domains = dovecot.test
virtual_alias_maps = inline:{sales@dovecot.test=ann@dovecot.test, {team@dovecot.test=ann@dovecot.test bob@dovecot.test}}
  inline:{ann@dovecot.test=ann@dovecot.test, bob@dovecot.test=bob@dovecot.test, broken@dovecot.test=broken@dovecot.test}
  inline:{@dovecot.test=ann@dovecot.test}
recipient_delimiter = +
local_header_rewrite_clients =
in_flow_delay = 0
`

// splitDeliveryHeader matches the Delivered-To header that Dovecot adds to a
// message for several users if a member happens to deliver to them separately,
// as it does when one of their mailboxes is busy.
var splitDeliveryHeader = regexp.MustCompile(`"Delivered-To":\S+ (\S+ "Subject":\["(group|two users)"])`)

// The same mail is sent through Postfix before and after connecting it to
// mailraft. Users must end up with the same messages in the same folders, apart
// from trace headers.
func TestUsersGetTheSameAsFromPostfixAlone(t *testing.T) {
	b := startWithOptions(t, loopback.Options{Members: 1, Params: slowTakeover})
	d := newDovecot(t)
	d.users = pageUsers
	expand := strings.NewReplacer("LMTP", d.addr, "DIR", d.dir).Replace
	for name, text := range map[string]string{
		"local.conf":    comparedDovecot,
		"broken":        "broken::65533:65534::DIR/mail/broken::userdb_mail_access_groups=no-such-group\n",
		"default.sieve": `require ["fileinto", "mailbox"]; if header :contains "X-Original-To" "sales@" { fileinto :create "Sales"; }`,
	} {
		writeText(t, filepath.Join(d.dir, "etc", name), expand(text), 0o644)
	}
	d.start()
	runCommand(t, "chown", "nobody", filepath.Join(d.dir, "dovecot.log")) // for dovecot-lda
	b.deliverToDovecot(d)
	b.cli("directory", "next-hop", "add", "lmtp://"+d.addr, "--recipients-max", "1")

	for _, way := range comparedTransports {
		t.Run(way.name, func(t *testing.T) {
			b := &boundary{b.Boundary, t, b.ctx}
			o := postfix.Options{Main: comparedPostfix + expand(way.main) + "\n", Services: "old unix - " + expand(way.service) + "\n"}

			o.Dir = t.TempDir()
			alone := b.sendComparedMail(o, d)
			if isSorted := strings.Contains(alone, ".Sales"); isSorted != way.isSorted {
				t.Errorf("Postfix alone stored:\n%s", alone)
			}

			through := b.sendComparedMail(b.connectPostfix(o, d), d)
			if !strings.HasSuffix(way.main, singly) {
				lines := strings.Split(splitDeliveryHeader.ReplaceAllString(through, "$1"), "\n")
				slices.Sort(lines)
				through = strings.Join(lines, "\n")
			}
			if through != alone {
				t.Errorf("through mailraft:\n%s\n\nPostfix alone:\n%s", through, alone)
			}
		})
	}

	// Only the broken account was deferred, and that didn't mark Dovecot as down.
	b.eventually("each transport has passed its mail to mailraft", func() error {
		ids := b.cli("message", "list", "-o", "id", "--error-match", "while processing this recipient")
		if len(strings.Fields(ids)) != len(comparedTransports) {
			return fmt.Errorf("the queue has:\n%s", b.cli("message", "list"))
		}
		return nil
	})
}

// connectPostfix updates the next hop and a stopped Postfix's files as "host
// connect" would. It returns the options for a new Postfix with those changes,
// leaving out the bounce listener because its port is fixed.
func (b *boundary) connectPostfix(o postfix.Options, d *dovecot) postfix.Options {
	b.t.Setenv("MAIL_CONFIG", filepath.Join(o.Dir, "etc"))
	_, port, _ := net.SplitHostPort(d.addr)
	ways, err := hostpostfix.DetectRoutes(b.ctx, []string{"ann@dovecot.test"}, []string{port})
	if err != nil {
		b.t.Fatal(err)
	}

	maxRecipients := "0" // an earlier transport may have set a limit
	if ways.MembersSplitRecipients(ways.Originals) {
		maxRecipients = "1"
	}
	b.cli("directory", "next-hop", "set", "lmtp://"+d.addr, "--recipients-max", maxRecipients)

	plan := ways.Plan(ways.Originals, hostpostfix.Transport([]string{b.Members[0].SMTP}))
	if err := ways.Connect(b.ctx, plan); err != nil {
		b.t.Fatal(err)
	}

	for name, value := range plan {
		o.Main += name + " = " + value + "\n"
	}
	runCommand(b.t, "touch", "-d", "yesterday", filepath.Join(o.Dir, "etc", "main.cf")) // postconf would wait for a new file
	o.Services += runCommand(b.t, "postconf", "-M", "mailraft/unix") + "\ntlsmgr unix - - n 1000? 1 tlsmgr\nscache unix - - n - 1 scache\n"
	o.Dir = b.t.TempDir()
	return o
}

// sendComparedMail sends comparedMail through a new Postfix, returns a
// description of the stored messages, and deletes them.
func (b *boundary) sendComparedMail(o postfix.Options, d *dovecot) string {
	p, err := postfix.Start(b.ctx, o)
	if err != nil {
		b.t.Fatal(err)
	}
	defer p.Stop()

	wanted := 0
	for _, m := range comparedMail {
		var to []string
		for name := range strings.FieldsSeq(m.to) {
			to = append(to, name+"@dovecot.test")
		}
		if err := smtp.SendMail(p.Addr, nil, "sender@example.test", to, []byte("Subject: "+m.subject+"\r\n\r\n"+m.body+"\r\n")); err != nil {
			b.t.Fatal(err)
		}
		wanted += m.stored
	}

	var files []string
	b.eventually("the users have their mail", func() error {
		inboxes, _ := filepath.Glob(d.mailDir() + "/*/Maildir/new/*")
		folders, _ := filepath.Glob(d.mailDir() + "/*/Maildir/.*/new/*")
		files = append(inboxes, folders...)
		if log := p.Log(); len(files) < wanted || !strings.Contains(log, "to=<broken@") {
			return fmt.Errorf("%d of %d messages are stored:\n%s", len(files), wanted, log)
		}
		return nil
	})

	var stored []string
	for _, file := range files {
		stored = append(stored, filepath.Dir(file)+" "+takeComparedMessage(b.t, file))
	}
	slices.Sort(stored)
	return strings.Join(stored, "\n")
}

// takeComparedMessage deletes a message and returns its headers and body,
// without the trace headers.
func takeComparedMessage(t *testing.T, file string) string {
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(file)
	defer f.Close()

	m, err := mail.ReadMessage(f)
	if err != nil {
		t.Fatal(err)
	}
	delete(m.Header, "Received")
	delete(m.Header, "X-Mailraft-Id")
	body, _ := io.ReadAll(m.Body)
	return fmt.Sprintf("%q %q", m.Header, body)
}

// Installation must reject a Dovecot configuration that would serve users worse
// than Postfix alone did.
func TestDovecotThatWouldDeliverDifferentlyIsRejected(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		users, settings string
		isRefused       bool
	}{
		{"ann John.Doe", "auth_username_format = %u", true},
		{"ann Ann", "auth_username_format = %u", true},
		{"ann john.doe", "auth_username_format = %u", false},
		{"ann Ann", "", false},
		{"ann", "lmtp_hdr_delivery_address = none", true},
	} {
		d := newDovecot(t)
		d.users = strings.Fields(row.users)
		writeText(t, filepath.Join(d.dir, "etc", "local.conf"), row.settings+"\n", 0o644)
		d.start()

		setup, err := hostdovecot.NewSetup(t.Context(), doveadm.Server{Config: filepath.Join(d.dir, "dovecot.conf")})
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(setup.CheckLowerCase(t.Context(), d.users), setup.CheckDeliveredTo()); (err != nil) != row.isRefused {
			t.Errorf("%+v: %v", row, err)
		}
	}
}
