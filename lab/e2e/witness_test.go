//go:build e2e

// A cluster of two members and a witness must survive the loss of either
// member, and a 250 reply must still mean the message is on two disks. These
// tests inspect the disks directly, and use a client that doesn't retry so that
// every rejection is noticed.

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/deliver/mailbox"
	"mailraft/internal/ledger"
)

// The leader dies along with its mailbox server. After the election, the other
// member must accept all mail, and its empty copy must receive everything,
// including what the dead member had already delivered.
func TestMemberDiesWithItsMailboxServer(t *testing.T) {
	t.Parallel()
	params := map[string]string{"failover-after": "5s", "unresponsive-primary-timeout": "3s"}
	b := startWithOptions(t, loopback.Options{Members: 2, Witness: true, Params: params})
	m1, m2, witness := b.Members[0], b.Members[1], b.Members[2]
	first, second := startMaildirServer(t, "127.0.0.1"), startMaildirServer(t, "127.0.0.1")
	b.cli("database", "add", "DB2", "--copy", "a=lmtp://"+first.addr, "--copy", "b=lmtp://"+second.addr)
	b.cli("directory", "domain", "add", "pair.test", "--any-mailbox", "--database", "DB2")
	c := b.newStrictClient("pair.test", 2000)
	c.awaitUnusedWitness(witness, m1, m2)
	b.awaitEmptyQueue()

	b.makeLeader(m1)
	b.kill(m1)
	first.stop()
	b.awaitLeader(m2)
	b.checkStored(c.send(20, m2), m2, witness)
	b.awaitActiveCopy("DB2", "b")
	b.auditIn(c.Ledger, second.dir)
}

// One of the two members is drained and stopped. The witness must store the
// second copy, and no mail may be rejected.
func TestWitnessStandsInForDrainedMember(t *testing.T) {
	t.Parallel()
	b := startWithOptions(t, loopback.Options{Members: 2, Witness: true, Params: slowTakeover})
	m1, m2, witness := b.Members[0], b.Members[1], b.Members[2]
	c := b.newStrictClient(b.Domain, 2000)
	c.send(10, m1, m2)
	b.cli("boundary", "drain", m2.Name)
	b.awaitDrained(m2)
	b.awaitLeader(m1)
	if !hasAny(witness, c.send(10, m1)) {
		t.Error("the witness did not stand in for the drained member")
	}
	m2.Stop()
	missed := c.send(10, m1)
	b.checkStored(missed, m1, witness)

	b.startMember(m2)
	b.cli("boundary", "undrain", m2.Name)
	b.awaitReady()
	b.eventually("the member fetches the mail that it has missed", func() error { return verifyStored(missed, m2) })
	c.awaitUnusedWitness(witness, m1, m2)
	b.audit(c.Ledger)
}

func (b *boundary) awaitLeader(m *loopback.Member) {
	b.t.Helper()
	b.eventually(m.Name+" leads and accepts mail", func() error {
		if leader, err := b.Leader(b.ctx); leader != m {
			return errors.Join(errNotYet, err)
		}
		return m.Ready(b.ctx)
	})
}

func (b *boundary) awaitDrained(m *loopback.Member) {
	b.t.Helper()
	b.eventually(m.Name+" is drained", func() error {
		info, err := b.findMember(m.Name)
		if err == nil && info.State != api.MemberDrained {
			err = fmt.Errorf("it is %s, with %d messages", info.State, info.RemainingMessages)
		}
		return err
	})
}

// strictClient sends each message only once, and fails the test if a member
// does not accept it.
type strictClient struct {
	*ledger.Sender
	b    *boundary
	next atomic.Int64 // number of the next message
}

func (b *boundary) newStrictClient(domain string, size int) *strictClient {
	s := b.newSender(0, 0, 0)
	s.Recipient = func(n int) string { return fmt.Sprintf("user%d@%s", n%mailboxes, domain) }
	s.Size = func(int) int { return size }
	return &strictClient{Sender: s, b: b}
}

// send sends n messages to the members round-robin and returns their markers.
// It is safe for concurrent use.
func (c *strictClient) send(n int, to ...*loopback.Member) (markers []string) {
	c.b.t.Helper()
	for i := range n {
		m := to[i%len(to)]
		marker, err := c.SendOnce(c.b.ctx, m.SMTP, int(c.next.Add(1)))
		if err != nil {
			c.b.t.Errorf("%s did not accept a message: %v", m.Name, err)
			return markers
		}
		markers = append(markers, marker)
	}
	return markers
}

// awaitUnusedWitness sends batches of 20 messages until the witness stores none
// of a batch. Retries are needed because the witness legitimately stands in
// while the members are connecting, or when a busy machine stalls one of them.
func (c *strictClient) awaitUnusedWitness(witness *loopback.Member, members ...*loopback.Member) {
	c.b.t.Helper()
	for range 5 {
		markers := c.send(20, members...)
		if !hasAny(witness, markers) {
			c.b.checkStored(markers, members...)
			return
		}
	}
	c.b.t.Error("the witness is storing mail although both members are running")
}

// checkStored checks, without waiting, that each member has all the messages on disk.
func (b *boundary) checkStored(markers []string, members ...*loopback.Member) {
	b.t.Helper()
	for _, m := range members {
		if err := verifyStored(markers, m); err != nil {
			b.t.Error(err)
		}
	}
}

// verifyStored returns nil if m has all the messages on disk.
func verifyStored(markers []string, m *loopback.Member) error {
	stored := readStored(m)
	for _, marker := range markers {
		if !stored[marker] {
			return fmt.Errorf("message %s is not on the disk of %s", marker, m.Name)
		}
	}
	return nil
}

// hasAny reports whether m has at least one of the messages on disk.
func hasAny(m *loopback.Member, markers []string) bool {
	stored := readStored(m)
	return slices.ContainsFunc(markers, func(marker string) bool { return stored[marker] })
}

var storedMarker = regexp.MustCompile(ledger.Marker + `: (\S+)\r\n`)

// readStored returns the markers of the messages in m's content files.
func readStored(m *loopback.Member) map[string]bool {
	markers := map[string]bool{}
	files, _ := filepath.Glob(filepath.Join(m.Dir, "content", "*.seg")) // the pattern is valid
	for _, file := range files {
		text, _ := os.ReadFile(file) // the member may have deleted the file meanwhile
		for _, match := range storedMarker.FindAllSubmatch(text, -1) {
			markers[string(match[1])] = true
		}
	}
	return markers
}

// maildirServer is an LMTP server that stores mail in Maildirs.
type maildirServer struct {
	addr, dir string
	stop      func()
}

func startMaildirServer(t *testing.T, host string) maildirServer {
	t.Helper()
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	s := mailbox.New(mailbox.Options{Dir: dir, Host: "mbx.example.test", Logger: hclog.NewNullLogger()})
	go func() { _ = s.Serve(l) }()
	stop := sync.OnceFunc(func() { _ = s.Close(context.Background()) })
	t.Cleanup(stop)
	return maildirServer{addr: l.Addr().String(), dir: dir, stop: stop}
}
