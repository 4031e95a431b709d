//go:build e2e

package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/smtp"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/fsm"
	"mailraft/lab/internal/page"
)

// Each test in this file simulates an attacker who has stolen credentials,
// follows the response steps in docs/queue/security.md, and then tries
// every kind of access with those credentials. The attacker's tools are in
// attacker_test.go.

// followSteps runs the code block in docs/queue/security.md that contains
// the given text. After each command, it calls the matching function in
// operator, if any, to do what the command's comment tells the operator to do.
func (b *boundary) followSteps(with string, operator map[string]func(output string)) {
	b.t.Helper()
	pending := maps.Clone(operator)
	for line := range strings.Lines(page.Read(b.t, "queue/security").Block(with)) {
		command, _, _ := strings.Cut(strings.TrimPrefix(line, "mailraft "), "#")
		command = strings.TrimSpace(command)
		output := b.cli(strings.Fields(command)...)
		if react := pending[command]; react != nil {
			react(output)
			delete(pending, command)
		}
	}
	for command := range pending {
		b.t.Fatalf("the steps don't include the command %q", command)
	}
}

// undoIfShown returns an operator function that checks the output for the
// attacker's trace, then runs command to undo the change.
func (b *boundary) undoIfShown(trace string, command ...string) func(string) {
	return func(output string) {
		if !strings.Contains(output, trace) {
			b.t.Fatalf("the operator cannot see %q in:\n%s", trace, output)
		}
		b.cli(command...)
	}
}

// awaitTheftWarning waits until "check" on every member reports the theft as a
// problem or, if want is false, no longer does.
func (b *boundary) awaitTheftWarning(want bool) {
	b.t.Helper()
	for _, m := range b.Members {
		b.eventually(fmt.Sprintf("check on %s reports the theft: %t", m.Name, want), func() error {
			out, err := b.CLIOn(b.ctx, m, "check")
			if warns := err != nil && strings.Contains(out, "whoever stole"); out == "" || warns != want {
				return fmt.Errorf("%s: %v", out, err)
			}
			return nil
		})
	}
}

func TestStolenMemberIsLockedOut(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Params: slowTakeover})
	b.makeLeader(b.Members[0])
	sender := b.newSender(0, 2, 100*time.Millisecond)
	sender.Targets = []string{b.Members[0].SMTP, b.Members[1].SMTP}
	stopSending := b.sendInBackground(sender)

	// While they have access, the attacker can do anything that root can do on a
	// member.
	m3 := b.Members[2]
	keys := map[string]tls.Certificate{
		"the stolen member": b.loadKey(filepath.Join(m3.Dir, "identity")),
		"a planted client":  b.loadKey(b.enrollClient("planted-client", b.newToken("client"))),
		"a planted reader":  b.loadKey(b.enrollClient("planted-reader", b.newToken("reader"))),
	}
	tokens := []string{b.newToken("member"), b.newToken("monitor"), b.newToken("client")}
	b.cli("directory", "domain", "add", "planted.test", "--next-hop", "smtp://127.0.0.1:1")
	b.dropMember(m3)
	state, secret := b.readDisk(m3)
	ca, err := pki.OpenCA(state.CA, state.CAKey, secret)
	if err != nil {
		t.Fatal(err)
	}
	forged := map[string]tls.Certificate{
		"an invented member":   b.forgeMember(ca, 0x1111, "x1"),
		"another invented one": b.forgeMember(ca, 0x2222, "x2"),
		"a copy of m1":         b.forgeCopy(ca, b.loadKey(filepath.Join(b.Members[0].Dir, "identity"))),
		"a copy of m2":         b.forgeCopy(ca, b.loadKey(filepath.Join(b.Members[1].Dir, "identity"))),
		"a copy of a monitor":  b.forgeCopy(ca, b.loadKey(b.enrollClient("nagios", b.newToken("monitor")))),
	}
	b.awaitAccess(keys["the stolen member"], port.Raft, port.API)

	b.followSteps("remove m3 --compromised", map[string]func(string){
		"boundary remove m3 --compromised": func(string) {
			b.awaitTheftWarning(true)
			b.checkTokensRejected(tokens)
			forged["the stolen member"], forged["a planted client"] = keys["the stolen member"], keys["a planted client"]
			for _, key := range forged {
				b.claimRecovery(key)
			}
			b.checkLockedOut(forged)
		},
		"boundary events": b.undoIfShown("planted.test", "directory", "domain", "remove", "planted.test", "--force"),
		"boundary ca show": func(string) {
			b.awaitRenewal(len(b.Members))
			b.awaitTheftWarning(true)
		},
	})

	b.awaitTheftWarning(false)
	maps.Copy(keys, forged)
	b.checkLockedOut(keys)
	b.checkTokensRejected(tokens)
	b.awaitReady()
	stopSending()
	b.audit(sender.Ledger)

	m1 := b.Members[0]
	b.dropMember(m1)
	state, newSecret := b.readDisk(m1)
	if _, err := pki.OpenCA(state.CA, state.CAKey, secret); err == nil {
		t.Error("the stolen secret decrypts the new CA's key")
	}
	if _, err := pki.OpenCA(state.CA, state.CAKey, newSecret); err != nil {
		t.Errorf("the secret on m1's disk does not decrypt the new CA's key: %v", err)
	}
}

func TestStolenClientIsLockedOut(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Members: 1, Params: slowTakeover})
	addr := b.clusterAddr(b.Members[0])
	runAs := func(dir string, args ...string) string {
		out, code := b.runRemote(dir, "", append(args, "--addr", addr)...)
		if code != 0 {
			t.Fatalf("%v: %s", args, out)
		}
		return strings.TrimSpace(out)
	}
	invite := func(dir, role string) string {
		return runAs(dir, "boundary", "token", "--role", role, "--max-uses", "9", "-o", "id")
	}
	stolen := b.enrollClient("anna@laptop", b.newToken("client", "--max-uses", "1"))
	if out, _ := b.runRemote(stolen, "", "boundary", "token", "--addr", addr); !strings.Contains(out, "cannot create a token for a member") {
		t.Errorf("a client was allowed to request a member token: %s", out)
	}

	// The attacker uses one client to enroll another, then removes the first to
	// cover their tracks.
	between := b.enrollClient("between", invite(stolen, "client"))
	root := b.enrollClient("root", invite(between, "client"))
	runAs(stolen, "boundary", "client", "remove", "between")
	tokens := []string{invite(stolen, "client"), invite(root, "client"), invite(root, "monitor")}
	keys := map[string]tls.Certificate{
		"the stolen client": b.loadKey(stolen),
		"a planted client":  b.loadKey(root),
		"a planted reader":  b.loadKey(b.enrollClient("planted-reader", invite(root, "reader"))),
	}
	runAs(root, "directory", "domain", "add", "planted.test", "--next-hop", "smtp://127.0.0.1:1")
	if out := b.cli("boundary", "events", "--made-by", "client:root"); !strings.Contains(out, "planted.test") {
		t.Errorf("the events don't distinguish the client root from the user root:\n%s", out)
	}
	b.awaitAccess(keys["the stolen client"], port.API)
	held := b.holdConnection(keys["a planted client"], port.API)

	b.followSteps("client remove anna@laptop", map[string]func(string){
		"boundary client list": b.undoIfShown("client:root", "boundary", "client", "remove", "planted-reader"),
		"boundary events":      b.undoIfShown("planted.test", "directory", "domain", "remove", "planted.test", "--force"),
	})

	b.checkClosed(held)
	b.checkLockedOut(keys)
	b.checkTokensRejected(tokens)
	b.checkMailArrives()

	// Revoke a token that was stolen before it was used.
	token := b.newToken("client")
	b.cli("boundary", "revoke", b.cli("boundary", "tokens", "-o", "id"))
	b.checkTokensRejected([]string{token})
}

// The attacker has sessions open on two members: one that uses a user file and
// one that authenticates against Dovecot.
func TestStolenPasswordIsLockedOut(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "theft-") // short, because it will contain Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	writeSelfSigned(t, dir, "mx", month)
	dovecot, users := newDovecotAuth(t, dir), filepath.Join(dir, "users")
	runWithPassword(t, "stolen", exe, "user", "add", "--file", users, "anna@example.org")
	configure := func(source, path, addr string) string {
		return fmt.Sprintf("\n[smtp.auth]\n%s = %q\n[[smtp.listener]]\nlisten = %q\nrole = \"submission\"\ntls-cert = %q\ntls-key = %q\n",
			source, path, addr, filepath.Join(dir, "mx.pem"), filepath.Join(dir, "mx.key"))
	}
	member, withDovecot := freePort(t), freePort(t)
	configs := []string{configure("users", users, member), configure("dovecot", dovecot.socket, withDovecot)}
	edit := func(i int, text string) string { return text + configs[i] }
	b := startWithOptions(t, loopback.Options{Members: 2, Params: slowTakeover, EditConfig: edit})
	logins := []login{
		{addr: member, user: "anna@example.org", sender: "anna@example.org", password: "stolen"},
		{addr: withDovecot, user: "bob", sender: "bob@example.test", password: "d0vecot"},
	}
	sessions := make([]*smtp.Client, len(logins))
	for i, l := range logins {
		b.eventually("the attacker can send at "+l.addr, func() (err error) {
			if sessions[i], err = l.open(t); err != nil {
				return err
			}
			return l.begin(sessions[i])
		})
	}

	step, _, _ := strings.Cut(page.Read(t, "queue/security").Replace("/etc/mailraft/users", users).Block("user passwd"), "#")
	runWithPassword(t, "replaced", exe, strings.Fields(step)[1:]...)
	if err := os.WriteFile(filepath.Join(dir, "passwd"), []byte("bob:{PLAIN}replaced\n"), 0o644); err != nil {
		t.Fatal(err)
	}

	for i, l := range logins {
		refusal := l.begin(sessions[i])
		if l.addr == withDovecot && refusal == nil { // its last response is cached for a few seconds
			b.eventually("Dovecot is asked again", func() error {
				if refusal = l.begin(sessions[i]); refusal == nil {
					return errNotYet
				}
				return nil
			})
		}
		if reply := (*textproto.Error)(nil); !errors.As(refusal, &reply) || !strings.Contains(reply.Msg, "Reauthentication required") {
			t.Errorf("the open session at %s got %v", l.addr, refusal)
		}
		if _, err := l.open(t); err == nil {
			t.Errorf("the attacker can log in at %s", l.addr)
		}
	}
	owner := logins[0]
	owner.password = "replaced"
	b.eventually("the owner can send", func() error {
		session, err := owner.open(t)
		if err != nil {
			return err
		}
		return owner.begin(session)
	})
}

// login holds a user's credentials for a submission port.
type login struct{ addr, user, sender, password string }

// open returns an authenticated session that is closed when the test ends.
func (l login) open(t *testing.T) (*smtp.Client, error) {
	c, err := smtp.Dial(l.addr)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { c.Close() })
	if err := c.StartTLS(&tls.Config{InsecureSkipVerify: true}); err != nil {
		return nil, err
	}
	return c, c.Auth(smtp.PlainAuth("", l.user, l.password, "127.0.0.1"))
}

// begin returns nil if the session can start a mail transaction. It doesn't
// send a message.
func (l login) begin(session *smtp.Client) error {
	if err := session.Mail(l.sender); err != nil {
		return err
	}
	return session.Reset()
}

func (b *boundary) checkMailArrives() {
	b.t.Helper()
	sender := b.newSender(3, 1, 0)
	sender.Run(b.ctx)
	b.audit(sender.Ledger)
}

// checkTokensRejected checks that none of the tokens lets a member or client
// join, even with the current CA's pin substituted.
func (b *boundary) checkTokensRejected(tokens []string) {
	b.t.Helper()
	pin := b.caInfo().Pin
	for _, token := range tokens {
		member := enroll.Request{Format: fsm.Format} // or it would be rejected before its token is checked
		member.Member.ID, member.Member.Name, member.Member.Addr = 0x3333, "x3", "127.0.0.1:1"
		for _, request := range []enroll.Request{member, {Client: rand.Text()}} {
			b.eventually("the cluster accepts or rejects an old token", func() error {
				err := b.joinAs(request, b.t.TempDir(), b.replacePin(token, pin))
				if err == nil {
					b.t.Fatalf("an old token works for %+v", request)
				}
				if strings.Contains(err.Error(), "unknown or has already been used") {
					return nil
				}
				return err
			})
		}
	}
}
