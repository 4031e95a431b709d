//go:build e2e

package e2e

import (
	"fmt"
	"maps"
	"net/smtp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/lab/internal/page"
)

var dialToneUsers = map[string]string{"anna@example.org": "", "bert@example.org": "", "carl@example.org": ""}

// dialTone is a cluster with a pair of mailbox servers, plus a third server
// that temporarily replaces them.
type dialTone struct {
	*boundary
	mbx1, mbx2, mbx3 *shippedDovecot
	identity         string         // certificate with the mailbox role
	sent             map[string]int // 1 for each recipient and subject, keyed as in listMail
}

// TestDialTone follows "Both mailbox servers are down" in
// docs/pair/recovery.md. The empty server must receive all mail. The pair
// must then receive the mail from the outage, even though it synced and
// reported before being reactivated.
func TestDialTone(t *testing.T) {
	t.Parallel()
	s := startDialTone(t)
	blocks := page.Read(t, "pair/recovery").Replace("DB1", "DB2", "mbx3.example.org:24", s.mbx3.lmtp, "/srv/mbx3", s.mbx3.dir+"/mail").
		Section("Both mailbox servers are down")
	if len(blocks) != 4 {
		t.Fatalf("the section has %d code blocks", len(blocks))
	}
	s.send("replicated")
	s.awaitMail(s.mbx1)
	s.synchronize()
	s.awaitMail(s.mbx2)
	s.send("only on mbx1")
	s.awaitMail(s.mbx1)
	s.mbx1.kill()
	s.mbx2.kill()
	s.send("queued")

	s.runBlock(blocks[0])
	s.send("during the outage")
	s.awaitMail(s.mbx3)

	s.mbx1.restart()
	s.mbx2.restart()
	s.send("while the pair synchronizes")
	s.awaitMail(s.mbx3)
	s.saveSentMail()
	s.synchronize()
	s.synchronize()
	s.checkMailboxRole()
	s.runBlock(blocks[1])
	s.awaitMail(s.mbx1)
	s.eventually("the request is completed", func() error {
		if open := s.cli("resubmit", "list", "-o", "id"); open != "" {
			return fmt.Errorf("%w: %s", errNotYet, open)
		}
		return nil
	})
	s.runBlock(blocks[2])
	s.runBlock(blocks[3])
	s.sent["anna@example.org Recovered.Sent written on mbx3"] = 1
	s.synchronize()
	s.awaitMail(s.mbx1)
	s.awaitMail(s.mbx2)
}

func startDialTone(t *testing.T) *dialTone {
	b := startBoundary(t, slowTakeover)
	s := &dialTone{boundary: b, identity: filepath.Join(t.TempDir(), "identity"), sent: map[string]int{}}
	for _, d := range []**shippedDovecot{&s.mbx1, &s.mbx2, &s.mbx3} {
		*d = startShippedDovecot(b.ctx, t, dovecotSite{relay: b.Members[0].SMTP})
		(*d).addUsers(dialToneUsers)
	}
	// The slack is too short to compensate for an incorrect report.
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+s.mbx1.lmtp, "--copy", "b=lmtp://"+s.mbx2.lmtp, "--replication-slack", "1ms")
	b.cli("directory", "domain", "add", "example.org", "--any-mailbox", "--database", "DB2")
	token := b.cli("boundary", "token", "--role", "mailbox", "-o", "id")
	if out, code := b.runRemote(s.identity, token, "boundary", "enroll", "--name", "mbx1", "--token", "-", b.clusterAddr(b.Members[0])); code != 0 {
		t.Fatal(out)
	}
	return s
}

// send sends a message to each user.
func (s *dialTone) send(subject string) {
	s.t.Helper()
	for user := range dialToneUsers {
		if err := smtp.SendMail(s.Members[0].SMTP, nil, "sender@example.test", []string{user}, []byte("Subject: "+subject+"\r\n\r\nbody\r\n")); err != nil {
			s.t.Fatal(err)
		}
		s.sent[user+" INBOX "+subject] = 1
	}
}

// saveSentMail saves a message directly on the third server, bypassing mailraft
// as a mail client would.
func (s *dialTone) saveSentMail() {
	s.t.Helper()
	s.mbx3.run("doveadm", "-c", s.mbx3.config(), "mailbox", "create", "-u", "anna@example.org", "Sent")
	save := s.mbx3.command("doveadm", "-c", s.mbx3.config(), "save", "-u", "anna@example.org", "-m", "Sent")
	save.Stdin = strings.NewReader("Subject: written on mbx3\r\n\r\nbody\r\n")
	if out, err := save.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
}

// synchronize runs one replication round.
func (s *dialTone) synchronize() {
	s.t.Helper()
	s.mbx1.run(exe, "dovecot", "sync", "--once", "--dovecot-config", s.mbx1.config(), "--peer", s.mbx2.doveadm,
		"--database", "DB2", "--copy", "a", "--peer-copy", "b", "--addr", s.clusterAddr(s.Members[0]), "--identity", s.identity)
}

// checkMailboxRole checks that the replication service's certificate can only
// submit reports that specify a source, and can't read the status.
func (s *dialTone) checkMailboxRole() {
	s.t.Helper()
	for command, want := range map[string]string{
		"database report DB2 --copy a --from b --data-through 0s": "because its source b was not the active copy",
		"database report DB2 --data-through 0s":                   "must specify the synced copy and its source",
		"status":                                                  "allows only database report",
	} {
		words := append([]string{"--addr", s.clusterAddr(s.Members[0])}, strings.Fields(command)...)
		if out, _ := s.runRemote(s.identity, "", words...); !strings.Contains(out, want) {
			s.t.Errorf("%s: %s", command, out)
		}
	}
}

// runBlock runs a code block from the guide. Any doveadm commands run against
// the first server.
func (s *dialTone) runBlock(block string) {
	s.t.Helper()
	functions := fmt.Sprintf(`mailraft() { %s "$@"; }; doveadm() { command doveadm -c %s "$@"; }`, exe, s.mbx1.config())
	cmd := s.mbx1.command("sh", "-ec", functions+"\n"+block)
	cmd.Env = append(os.Environ(), "MAILRAFT_SOCKET="+s.Members[0].Socket)
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("%s: %v\n%s", block, err, out)
	}
}

// awaitMail waits until a server has each message exactly once, and no others.
func (s *dialTone) awaitMail(d *shippedDovecot) {
	s.t.Helper()
	s.eventually("the mailboxes have each message once", func() error {
		if got := listMail(d); !maps.Equal(got, s.sent) {
			return fmt.Errorf("got %v, want %v", got, s.sent)
		}
		return nil
	})
}

// listMail counts a server's messages by user, folder and subject, excluding
// duplicates that the replication service has removed.
func listMail(d *shippedDovecot) map[string]int {
	counts := map[string]int{}
	out := d.run("doveadm", "-c", d.config(), "-f", "tab", "fetch", "-A", "mailbox hdr.subject", "not", "keyword", "$MailraftDuplicate")
	for line := range strings.Lines(out) {
		if strings.Contains(line, "@") { // skip the table header
			counts[strings.Join(strings.Fields(line), " ")]++
		}
	}
	return counts
}
