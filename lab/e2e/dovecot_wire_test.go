//go:build e2e

package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"io"
	"math"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// pairSecret is the doveadm_password of a shippedDovecot.
const pairSecret = "between-the-servers"

// Mail is replicated in both directions through a tap, which is the only path
// between the servers.
func TestDovecotWireShowsNeitherMailNorSecret(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	tap := startWireTap(t, b)
	const line, lines = "confidential text\n", 200_000 // larger than an SSH channel's window
	body := "\n" + strings.Repeat(line, lines)
	a.save("INBOX", 1, firstDelivery, body)
	a.run(tap.syncCommand(a)...)
	a.save("INBOX", 2, firstDelivery, body) // this push is short, and reuses a connection
	a.run(tap.syncCommand(a)...)
	b.expectVisible("1 INBOX", "2 INBOX")
	b.save("Sent", 3, "", body)
	b.markUsed()
	a.run(tap.syncCommand(a)...)
	a.expectVisible("1 INBOX", "2 INBOX", "3 Sent")

	if size := len(tap.read()); size < 3*len(body) {
		t.Errorf("only %d bytes passed through the tap, so some mail must have bypassed it", size)
	}
	tap.expectUnreadable(t, "confidential", "X-Mailraft-Id", "mailbox status")
}

func TestDovecotWireRejectsAServerWithTheWrongSecret(t *testing.T) {
	t.Parallel()
	a, impostor := startSyncPeer(t, dovecotSite{}), startSyncPeer(t, dovecotSite{settings: "doveadm_password = guessed-but-wrong\n"})
	tap := startWireTap(t, impostor)
	a.save("INBOX", 1, firstDelivery, "\nconfidential text\n")
	if out, err := a.command(tap.syncCommand(a)...).CombinedOutput(); !strings.Contains(string(out), "shared secret mismatch") {
		t.Errorf("want an error, got %v:\n%s", err, out)
	}
	impostor.expectVisible()
	tap.expectUnreadable(t, "confidential")
}

// Dovecot treats a value starting with "<" as a file to read. The file's name
// is easy to guess, so it must not be used as the secret.
func TestDovecotWireTakesTheSecretFromItsFile(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "secret")
	writeText(t, file, pairSecret, 0o600)

	a, b := startSyncPeer(t, dovecotSite{}), startSyncPeer(t, dovecotSite{settings: "doveadm_password = <" + file + "\n"})
	a.save("INBOX", 1, firstDelivery, "\ntext\n")
	a.mustSync(b)
	b.expectVisible("1 INBOX")
}

// wireTap proxies the SSH link's port and records the traffic in both
// directions. It doesn't proxy the doveadm port.
type wireTap struct {
	peer string // the value for --peer

	mu       sync.Mutex
	recorded []byte
	limit    int // the link breaks once this many bytes have been recorded
}

func startWireTap(t *testing.T, server syncPeer) *wireTap {
	t.Helper()
	findLink := func(doveadm string) string {
		port, _ := strconv.Atoi(portOfAddress(doveadm))
		return "127.0.0.1:" + strconv.Itoa(port+1)
	}
	tap := &wireTap{peer: freePortPair(t), limit: math.MaxInt}
	l, err := net.Listen("tcp", findLink(tap.peer))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, io.TeeReader(from, tap))
		to.Close()
	}
	go func() {
		for service, err := l.Accept(); err == nil; service, err = l.Accept() {
			far, err := net.Dial("tcp", findLink(server.shippedDovecot.doveadm))
			if err != nil {
				service.Close()
				continue
			}
			go forward(far, service)
			go forward(service, far)
		}
	}()
	return tap
}

// syncCommand returns the command that runs one round on d through the tap.
func (tap *wireTap) syncCommand(d syncPeer) []string {
	return []string{exe, "dovecot", "sync", "--once", "--peer", tap.peer, "--dovecot-config", d.config()}
}

// Write implements io.Writer.
func (tap *wireTap) Write(data []byte) (int, error) {
	tap.mu.Lock()
	defer tap.mu.Unlock()
	if len(tap.recorded) >= tap.limit {
		return 0, net.ErrClosed
	}
	tap.recorded = append(tap.recorded, data...)
	return len(data), nil
}

// breakAfter breaks the link after the given number of additional bytes.
func (tap *wireTap) breakAfter(bytes int) {
	tap.mu.Lock()
	defer tap.mu.Unlock()
	tap.limit = len(tap.recorded) + bytes
}

func (tap *wireTap) read() []byte {
	tap.mu.Lock()
	defer tap.mu.Unlock()
	return tap.recorded
}

// expectUnreadable checks that the recorded traffic doesn't contain any of
// texts, the secret, its hash or doveadm's login.
func (tap *wireTap) expectUnreadable(t *testing.T, texts ...string) {
	t.Helper()
	hash := sha256.Sum256([]byte(pairSecret))
	login := base64.StdEncoding.EncodeToString([]byte("\x00doveadm\x00" + pairSecret))
	for _, text := range append(texts, pairSecret, string(hash[:]), login) {
		if bytes.Contains(tap.read(), []byte(text)) {
			t.Errorf("%q is readable on the wire", text)
		}
	}
}

// The peer's host service keeps running while an administrator stops its
// Dovecot to restore files.
func TestDovecotSyncLeavesAStoppedPeerAlone(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.mustSync(b)

	_ = b.cmd.Process.Kill() // only the master process, which leaves its files behind
	_ = b.cmd.Wait()
	defer b.kill()
	if out, err := a.sync(b, ""); err == nil || !strings.Contains(out, "its Dovecot service is not running") {
		t.Errorf("the round returned %v:\n%s", err, out)
	}
}
