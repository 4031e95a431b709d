package mailbox

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
)

// startServer runs a server on a loopback port until the test ends. Its
// Maildirs are in dir.
func startServer(t *testing.T) (s *Server, addr, dir string) {
	t.Helper()
	dir = t.TempDir()
	s = New(Options{
		Dir:    dir,
		Host:   "store.example.test",
		Logger: hclog.NewNullLogger(),
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		closeServer(t, s)
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s, l.Addr().String(), dir
}

func closeServer(t *testing.T, s *Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Error(err)
	}
}

// client is an LMTP client that checks each reply.
type client struct {
	t *testing.T
	net.Conn
	r *bufio.Reader
}

// connect opens a connection and sends LHLO.
func connect(t *testing.T, addr string) *client {
	t.Helper()
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(20 * time.Second))
	c := &client{t, nc, bufio.NewReader(nc)}
	c.expect("220")
	c.send("LHLO me", "250")
	return c
}

// expect reads a possibly multiline reply and checks that its last line starts
// with want.
func (c *client) expect(want string) {
	c.t.Helper()
	for {
		line, err := c.r.ReadString('\n')
		if err != nil {
			c.t.Fatalf("no reply %s: %v", want, err)
		}
		if len(line) > 3 && line[3] == '-' {
			continue
		}
		if !strings.HasPrefix(line, want) {
			c.t.Fatalf("got reply %q, want %s", line, want)
		}
		return
	}
}

// send sends a command and checks the reply.
func (c *client) send(command, want string) {
	c.t.Helper()
	fmt.Fprint(c, command+"\r\n")
	c.expect(want)
}

// sendEnvelope sends MAIL, RCPT for each name in example.test, and DATA.
func (c *client) sendEnvelope(names ...string) {
	c.t.Helper()
	c.send("MAIL FROM:<s@example.org>", "250")
	for _, name := range names {
		c.send("RCPT TO:<"+name+"@example.test>", "250")
	}
	c.send("DATA", "354")
}

// readMailbox returns the messages in a Maildir.
func readMailbox(t *testing.T, dir, folder string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "example.test", folder, "new", "*"))
	if err != nil {
		t.Fatal(err)
	}
	var messages []string
	for _, p := range paths {
		b, err := os.ReadFile(p)
		if err != nil {
			t.Fatal(err)
		}
		messages = append(messages, string(b))
	}
	return messages
}

// expectMessages checks the number of messages in a Maildir.
func expectMessages(t *testing.T, dir, folder string, want int) {
	t.Helper()
	if got := readMailbox(t, dir, folder); len(got) != want {
		t.Errorf("mailbox %s has %d messages, want %d: %q", folder, len(got), want, got)
	}
}

const dottedMessage = "Message-ID: <1@example.org>\r\n\r\n..dot\r\n" // as sent after DATA

// A message that a member resends with the same queue ID is a duplicate.
// Identical messages are distinct if their queue IDs differ or the client
// doesn't supply any.
func TestMessageIsStoredOncePerRecipient(t *testing.T) {
	_, addr, dir := startServer(t)
	c := connect(t, addr)
	first, second := mail.Stamp{ID: mail.NewID(1e12, 5, 0)}.Field(), mail.Stamp{ID: mail.NewID(1e12, 6, 0)}.Field()
	for _, stamp := range []string{string(first), string(first), string(second), "", ""} {
		c.sendEnvelope("alice", "bob")
		fmt.Fprint(c, stamp+dottedMessage+".\r\n")
		c.expect("250 2.0.0 <alice@example.test>")
		c.expect("250 2.0.0 <bob@example.test>")
	}
	for _, name := range []string{"alice", "bob"} {
		want := "Return-Path: <s@example.org>\r\nDelivered-To: " + name + "@example.test\r\n" + string(first) + strings.Replace(dottedMessage, "..", ".", 1)
		got := readMailbox(t, dir, name)
		if len(got) != 4 {
			t.Fatalf("mailbox %s has %d messages, want 4", name, len(got))
		}
		if !slices.Contains(got, want) {
			t.Errorf("mailbox %s has messages %q, want %q", name, got, want)
		}
	}
}

// The server prepends Return-Path and Delivered-To, and removes any existing
// Return-Path. If the message has no header, a blank line must separate them
// from the text.
func TestDeliveredHeader(t *testing.T) {
	_, addr, dir := startServer(t)
	c := connect(t, addr)
	for user, message := range map[string]struct{ sent, delivered string }{
		"text":  {"FIRE ALARM at 13:05\r\n", "\r\nFIRE ALARM at 13:05\r\n"},
		"twice": {"Subject: x\r\nReturn-Path: <forged@bank.example>\r\n\r\nbody\r\n", "Subject: x\r\n\r\nbody\r\n"},
	} {
		c.sendEnvelope(user)
		fmt.Fprint(c, message.sent+".\r\n")
		c.expect("250 2.0.0 <" + user + "@example.test>")
		want := "Return-Path: <s@example.org>\r\nDelivered-To: " + user + "@example.test\r\n" + message.delivered
		if got := readMailbox(t, dir, user); len(got) != 1 || got[0] != want {
			t.Errorf("%s: got %q, want %q", user, got, want)
		}
	}
}

func TestEachRecipientHasItsOwnReply(t *testing.T) {
	_, addr, dir := startServer(t)
	domain := filepath.Join(dir, "example.test")
	if err := errors.Join(os.Mkdir(domain, 0o700), os.WriteFile(filepath.Join(domain, "bob"), nil, 0o600)); err != nil { // in place of the Maildir
		t.Fatal(err)
	}
	c := connect(t, addr)
	c.sendEnvelope("bob", "alice")
	fmt.Fprint(c, dottedMessage+".\r\n")
	c.expect("451 4.3.0 <bob@example.test>")
	c.expect("250 2.0.0 <alice@example.test>")
}

func TestInvalidAddressesAreRejected(t *testing.T) {
	_, addr, _ := startServer(t)
	c := connect(t, addr)
	c.send("MAIL FROM:<s@example.org>", "250")
	c.send("MAIL FROM:<t@example.org>", "50") // nested
	for _, path := range []string{`<"a\` + "\x01" + `b"@x>`, "<a@b@-x>", "<@>", `<""@x.test>`, "<a@x..y>"} {
		c.send("RCPT TO:"+path, "5")
	}
}

func TestSpecialCharactersAreEscapedInFolder(t *testing.T) {
	_, addr, dir := startServer(t)
	c := connect(t, addr)
	c.send("MAIL FROM:<s@example.org>", "250")
	c.send(`RCPT TO:<"../../up"@example.test>`, "250")
	c.send(`RCPT TO:<"a b"@example.test>`, "250")
	c.send("BDAT 6 LAST\r\nbody", "250") // 6 bytes including the CRLF that send adds
	c.expect("250")
	expectMessages(t, dir, "%2e.%2f..%2fup", 1)
	expectMessages(t, dir, "a%20b", 1)
}

func TestIncompleteMessageIsNotStored(t *testing.T) {
	for name, body := range map[string]string{
		"DATA":                         "DATA\r\n" + dottedMessage,
		"DATA, within the end":         "DATA\r\n" + dottedMessage + ".\r",
		"BDAT, within a chunk":         "BDAT 1000\r\n" + dottedMessage,
		"BDAT, within the last chunk":  "BDAT 1000 LAST\r\n" + dottedMessage,
		"BDAT, without the last chunk": fmt.Sprintf("BDAT %d\r\n%s", len(dottedMessage), dottedMessage),
	} {
		t.Run(name, func(t *testing.T) {
			s, addr, dir := startServer(t)
			c := connect(t, addr)
			c.send("MAIL FROM:<s@example.org>", "250")
			c.send("RCPT TO:<alice@example.test>", "250")
			fmt.Fprint(c, body)
			c.Conn.(*net.TCPConn).CloseWrite()
			io.Copy(io.Discard, c.r) // until the server closes the connection
			closeServer(t, s)
			expectMessages(t, dir, "alice", 0)
		})
	}
}

func TestCloseWaitsForPendingMessage(t *testing.T) {
	s, addr, dir := startServer(t)
	waitUntil := func(condition func() bool) {
		t.Helper()
		for end := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
			s.mu.Lock()
			ok := condition()
			s.mu.Unlock()
			if ok {
				return
			}
			if time.Now().After(end) {
				t.Fatal("timeout")
			}
		}
	}
	if err := os.Chtimes(dir, time.Unix(1, 0), time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	pending, idle := connect(t, addr), connect(t, addr)
	pending.sendEnvelope("alice")
	fmt.Fprint(pending, "Message-ID: <1@x>\r\n")
	waitUntil(func() bool { // the server has created its spool file
		info, err := os.Stat(dir)
		return err == nil && info.ModTime().Unix() > 1
	})
	closed := make(chan error, 1)
	go func() { closed <- s.Close(context.Background()) }()
	waitUntil(func() bool { return s.closing })

	idle.sendEnvelope("alice")
	fmt.Fprint(idle, dottedMessage+".\r\n")
	idle.expect("421")
	fmt.Fprint(pending, "\r\nbody\r\n.\r\n")
	pending.expect("250")
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	expectMessages(t, dir, "alice", 1)
}

// If the directory disappears, its disk is probably unmounted. The server must
// not acknowledge mail into a new, empty directory.
func TestMissingDirectoryIsNotRecreated(t *testing.T) {
	_, addr, dir := startServer(t)
	c := connect(t, addr)
	c.sendEnvelope("alice")
	c.send(dottedMessage+".", "250")

	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	c.sendEnvelope("alice")
	c.send(dottedMessage+".", "4")
}
