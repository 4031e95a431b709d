package member

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/smtp"
	"net/textproto"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/fixedport"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// testBoundary is a cluster whose members run in this process.
type testBoundary struct {
	t       *testing.T
	ctx     context.Context
	dir     string
	configs []config.Config
	members []*Member
}

func freeAddr(t testing.TB) string {
	t.Helper()
	addr, err := fixedport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// emptyTestBoundary returns a cluster with no members.
func emptyTestBoundary(t *testing.T) *testBoundary {
	t.Helper()
	t.Parallel() // the tests mostly wait
	return newFixture(t)
}

// newFixture is like emptyTestBoundary, for a test that's already parallel.
func newFixture(t *testing.T) *testBoundary {
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute) // enough for a busy machine
	t.Cleanup(cancel)
	return &testBoundary{t: t, ctx: ctx, dir: t.TempDir()}
}

// newTestBoundary returns a cluster with n running members, the database DB1
// and the domain example.test. Its leases are long enough that a member starved
// of CPU on a busy machine won't reject mail or be taken over.
func newTestBoundary(t *testing.T, n int, tune ...func(*config.Config)) *testBoundary {
	t.Helper()
	return startTestBoundary(t, n, 15*time.Second, tune)
}

// newShortLeaseBoundary is like newTestBoundary, but with one-second leases.
// Only use it for tests that wait for a takeover, because such short leases can
// expire spuriously on a busy machine.
func newShortLeaseBoundary(t *testing.T, n int) *testBoundary {
	t.Helper()
	return startTestBoundary(t, n, 3*time.Second, nil)
}

func startTestBoundary(t *testing.T, n int, takeoverSpan time.Duration, tune []func(*config.Config)) *testBoundary {
	t.Helper()
	h := emptyTestBoundary(t)
	for range n {
		h.configure(tune...)
	}
	params := map[string]string{"min-voters": fmt.Sprint(n), "shadow-resubmit-time-span": takeoverSpan.String(), "shadow-heartbeat-frequency": "1s"}
	if _, err := boundary.Init(h.configs[0], "test", params); err != nil {
		t.Fatal(err)
	}
	h.start(0)
	h.until("the first member leads", func() bool { return h.members[0].node.Lease().Valid() })
	h.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("maildir:" + h.mail())}}})
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}}})
	for i := 1; i < n; i++ {
		h.join(i)
	}
	h.ready()
	return h
}

// configure creates the configuration for a new member and returns its index.
func (h *testBoundary) configure(tune ...func(*config.Config)) int {
	h.t.Helper()
	n := len(h.configs) + 1
	c := config.Config{Name: fmt.Sprintf("m%d", n), Hostname: fmt.Sprintf("m%d.example.test", n), Dir: filepath.Join(h.dir, fmt.Sprint(n))}
	c.SMTP.Listen, c.Cluster.Listen, c.HTTP.Listen, c.Disk.MinSpace = freeAddr(h.t), freeAddr(h.t), freeAddr(h.t), "1MiB"
	c.SMTP.Limits.ExemptNetworks = []string{"127.0.0.0/8"}
	for _, f := range tune {
		f(&c)
	}
	if err := c.Complete(); err != nil {
		h.t.Fatal(err)
	}
	h.configs, h.members = append(h.configs, c), append(h.members, nil)
	return n - 1
}

// join adds a configured member to the cluster and starts it.
func (h *testBoundary) join(i int) {
	h.t.Helper()
	token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: "member", MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := boundary.Join(h.ctx, h.configs[i], h.configs[0].Cluster.Listen, token); err != nil {
		h.t.Fatal(err)
	}
	h.start(i)
	if _, err := boundary.Join(h.ctx, h.configs[i], h.configs[0].Cluster.Listen, token); err == nil || !strings.Contains(err.Error(), "in use") {
		h.t.Fatalf("join with the directory of a running member: %v", err)
	}
}

func (h *testBoundary) mail() string { return filepath.Join(h.dir, "mail") }

func (h *testBoundary) start(i int) {
	h.t.Helper()
	m, err := Start(h.configs[i], hclog.New(&hclog.LoggerOptions{Name: h.configs[i].Name, Level: hclog.Warn, Output: os.Stderr}),
		func(err error) {
			if !errors.Is(err, datadir.ErrUnusable) { // expected for a member that was removed
				panic(err)
			}
		})
	if err != nil {
		h.t.Fatal(err)
	}
	h.members[i] = m
	h.t.Cleanup(func() {
		if slices.Contains(h.members, m) {
			m.Stop()
		}
	})
}

func (h *testBoundary) stop(i int) {
	h.members[i].Stop()
	h.members[i] = nil
}

func (h *testBoundary) any() *Member {
	for _, m := range h.members {
		if m != nil {
			return m
		}
	}
	h.t.Fatal("no member is running")
	return nil
}

// propose commits a command and waits for the first running member to apply it.
func (h *testBoundary) propose(k command.Kind, body any) command.Result {
	h.t.Helper()
	a, err := h.any().Propose(h.ctx, k, body)
	if err == nil {
		err = h.any().WaitApplied(h.ctx, a.Index)
	}
	if err != nil || a.Rejected != nil {
		h.t.Fatalf("kind %d: %v %v", k, err, a.Rejected)
	}
	return a
}

// until polls f until it returns true. It sleeps longer after a slow call, to
// leave CPU time for the members.
func (h *testBoundary) until(what string, f func() bool) {
	h.t.Helper()
	for began := time.Now(); !f(); began = time.Now() {
		select {
		case <-time.After(20*time.Millisecond + min(4*time.Since(began), 500*time.Millisecond)):
		case <-h.ctx.Done():
			h.t.Fatalf("%s: %v", what, h.ctx.Err())
		}
	}
}

func (h *testBoundary) ready() {
	h.t.Helper()
	h.until("all members are ready", func() bool {
		for _, m := range h.members {
			if m != nil && !m.id.Witness && m.queue.Ready() != nil {
				return false
			}
		}
		return true
	})
}

// send sends n messages through the running members and waits for all of them
// to arrive. It returns the number of attempts, which exceeds n if a member was
// too busy to reply in time.
func (h *testBoundary) send(n int) (attempts int) {
	h.t.Helper()
	s := &ledger.Sender{Ledger: ledger.New(), From: "s@example.org", Count: n, Sessions: 4, RetryDelay: 50 * time.Millisecond,
		Recipient: func(n int) string { return fmt.Sprintf("u%d@example.test", n%3) },
		Size:      func(n int) int { return 100 + n*9001%400_000 }}
	for _, m := range h.members {
		if m != nil && !m.id.Witness {
			s.Targets = append(s.Targets, m.smtpPorts.Addrs()[0])
		}
	}
	s.Run(h.ctx)
	var a ledger.Audit
	h.until("all mail arrives", func() bool {
		var err error
		if a, err = s.Ledger.Audit(h.mail()); err != nil {
			h.t.Fatal(err)
		}
		return len(a.Lost) == 0
	})
	if len(a.Corrupted) > 0 || a.Accepted != n || a.Duplicates > a.Explained {
		h.t.Errorf("audit: %+v", a)
	}
	for _, e := range s.Ledger.Entries() {
		attempts += e.Attempts
	}
	return attempts
}

// awaitFinished waits until the first running member's state shows that all
// deliveries have finished.
func (h *testBoundary) awaitFinished() {
	h.t.Helper()
	h.until("the member has caught up", func() bool { return h.any().catchUp(h.ctx) == nil })
	h.until("no message is active", func() bool {
		v := h.any().fsm.View()
		defer v.Close()
		for m := range v.Members() {
			for range v.Active(m.ID) {
				return false
			}
		}
		return true
	})
}

// awaitAcknowledged waits until the shadow servers have acknowledged all
// deliveries. It skips messages that were delivered after a takeover but before
// getting a new shadow server, since no member acknowledges those.
func (h *testBoundary) awaitAcknowledged() {
	h.t.Helper()
	isTakeover := func(e tables.Event) bool { return e.Kind == tables.EventTakeover || e.Kind == tables.EventUnshadowed }
	h.until("the shadow servers have acknowledged all deliveries", func() bool {
		v := h.any().fsm.View()
		defer v.Close()
		for m := range v.Messages(mail.ID{}) {
			hasLostShadow := !m.Active() && m.Shadow == 0 && slices.ContainsFunc(m.Events, isTakeover)
			if m.Status != tables.StatusAcknowledged && !hasLostShadow {
				return false
			}
		}
		return true
	})
}

// sameState checks that all members have the same state.
func (h *testBoundary) sameState() {
	h.t.Helper()
	var hashes []api.MemberHash
	h.until("all members have a hash", func() (all bool) { // a member that receives the mark in a snapshot has no hash
		var err error
		if hashes, err = h.any().StateHash(h.ctx); err != nil {
			h.t.Fatal(err)
		}
		return !slices.ContainsFunc(hashes, func(x api.MemberHash) bool { return x.Hash == "" })
	})
	for _, x := range hashes {
		if x.Hash != hashes[0].Hash {
			h.t.Errorf("state hashes differ: %+v", hashes)
		}
	}
}

// awaitAllContent waits until the state lists at least n content blobs and
// member i has all of them. There may be more than n, because a client resends
// its message if the reply times out.
func (h *testBoundary) awaitAllContent(i, n int) {
	h.t.Helper()
	h.until("the member has all content", func() bool {
		v := h.members[i].fsm.View()
		defer v.Close()
		found := 0
		for c := range v.Contents([16]byte{}) {
			if _, ok := h.members[i].content.Stat(c.ID); !ok {
				return false
			}
			found++
		}
		return found >= n
	})
}

// submit has member i accept a message, and returns its row. The recipient
// defaults to u1@example.test.
func (h *testBoundary) submit(i int, body []byte, to ...string) *tables.Message {
	h.t.Helper()
	u, err := h.members[i].queue.Begin(h.ctx, mail.Client{})
	if err != nil {
		h.t.Fatal(err)
	}
	if _, err := u.Write(body); err != nil {
		h.t.Fatal(err)
	}
	if len(to) == 0 {
		to = []string{"u1@example.test"}
	}
	id, err := u.Commit(h.ctx, mail.Submission{Envelope: mail.Envelope{Recipients: to}})
	if err != nil {
		h.t.Fatal(err)
	}
	var m *tables.Message
	h.until("the member has applied the message", func() (ok bool) { m, ok = h.row(i, id); return ok })
	return m
}

func (h *testBoundary) row(i int, id mail.ID) (*tables.Message, bool) {
	v := h.members[i].fsm.View()
	defer v.Close()
	return v.Message(id)
}

// rcpt returns member i's RCPT reply code for address.
func (h *testBoundary) rcpt(i int, address string) int {
	h.t.Helper()
	var c *smtp.Client
	h.until("the member accepts mail", func() (ok bool) {
		var err error
		if c, err = smtp.Dial(h.members[i].smtpPorts.Addrs()[0]); err != nil {
			return false
		}
		if err = c.Mail("s@example.org"); err != nil {
			c.Close()
		}
		return err == nil
	})
	defer c.Close()
	switch err := c.Rcpt(address).(type) {
	case nil:
		return 250
	case *textproto.Error:
		return err.Code
	default:
		h.t.Fatal(err)
		return 0
	}
}

func TestThreeMembers(t *testing.T) {
	h := newTestBoundary(t, 3)
	h.send(60)
	h.sameState()
	for _, path := range []string{"/livez", "/readyz?verbose", "/metrics"} {
		h.until(path+" is answered", func() bool { // on a busy machine, a short lease may lapse briefly
			resp, err := http.Get("http://" + h.members[1].cfg.HTTP.Listen + path)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			return resp.StatusCode == http.StatusOK
		})
	}
	h.awaitAcknowledged()

	// While a member is down, mail is accepted. When it returns, it fetches the content.
	h.stop(1)
	h.send(40)
	h.start(1)
	h.ready()
	h.awaitAllContent(1, 100)
	h.until("the member that was down has counted the deliveries in the Safety Net", func() bool {
		sums := h.members[1].fsm.Coverage()
		return sums.Complete() && sums.Total("DB1").Deliveries >= 100 && sums.Total("DB1") == h.members[0].fsm.Coverage().Total("DB1")
	})
	h.sameState()
}

// A failed start returns the reason and leaves nothing running.
func TestFailedStart(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.stop(0)
	l, err := net.Listen("tcp", h.configs[0].Cluster.Listen)
	if err != nil {
		t.Fatal(err)
	}
	if m, err := Start(h.configs[0], hclog.NewNullLogger(), nil); err == nil || m != nil || !strings.Contains(err.Error(), "open cluster port") {
		t.Fatalf("start with a port in use: %v", err)
	}
	if c, err := net.Dial("tcp", h.configs[0].SMTP.Listen); err == nil {
		c.Close()
		t.Error("SMTP port is still open")
	}
	l.Close()
	h.start(0)
	h.ready()
}

// A first start that fails leaves no log behind, which isn't corruption.
func TestFailedFirstStartIsNotCounted(t *testing.T) {
	h := emptyTestBoundary(t)
	h.configure()
	typo := h.configs[0]
	if _, err := boundary.Init(typo, "test", nil); err != nil {
		t.Fatal(err)
	}
	typo.Name = "typo"
	if _, err := Start(typo, hclog.NewNullLogger(), nil); !errors.Is(err, datadir.ErrOtherMember) {
		t.Fatalf("start with the wrong name: %v", err)
	}
	for want := range uint64(2) {
		h.start(0)
		if got := h.members[0].id.Starts; got != want+1 {
			t.Errorf("start %d is counted as number %d", want+1, got)
		}
		h.stop(0)
	}
}

// If the response to a join request is lost, the host can retry with the same
// token, even though the cluster has already added the member.
func TestJoinCanBeRetried(t *testing.T) {
	h := newTestBoundary(t, 1)
	token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: "member", MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
	if err != nil {
		t.Fatal(err)
	}
	c := h.configs[0]
	c.Name, c.Dir, c.Cluster.Listen = "m2", t.TempDir(), freeAddr(t)
	c.Cluster.Advertise = c.Cluster.Listen
	if _, err := boundary.Join(h.ctx, c, freeAddr(t), token); err == nil {
		t.Fatal("Join succeeded without reaching a member")
	}
	var lost struct {
		ID mail.MemberID `json:"queue_database_id"`
	}
	b, err := os.ReadFile(filepath.Join(datadir.IdentityDir(c.Dir), datadir.FilePending))
	if err == nil {
		err = json.Unmarshal(b, &lost)
	}
	if err != nil {
		t.Fatal(err)
	}
	secret, err := pki.ParseToken(token)
	if err != nil {
		t.Fatal(err)
	}
	keyPEM, readErr := os.ReadFile(filepath.Join(datadir.IdentityDir(c.Dir), "pending-key.pem"))
	key, err := pki.ParseKey(keyPEM)
	if err = errors.Join(readErr, err); err != nil {
		t.Fatal(err)
	}
	csr, err := pki.RequestFor(key)
	if err != nil {
		t.Fatal(err)
	}
	row := tables.Member{ID: lost.ID, Name: c.Name, Addr: c.Cluster.Advertise}
	if _, err := enroll.Exchange(h.ctx, h.configs[0].Cluster.Listen, secret, enroll.Request{Member: row, CSR: csr, Format: fsm.Format}); err != nil {
		t.Fatal(err)
	}
	id, err := boundary.Join(h.ctx, c, h.configs[0].Cluster.Listen, token)
	if err != nil || id.ID != lost.ID {
		t.Fatalf("second request: %v, %v; want %s", id, err, lost.ID)
	}
}

func TestJoinCanBeRetriedAfterStoringKey(t *testing.T) {
	h := newTestBoundary(t, 1)
	text, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: "member", MaxUses: 1, TTL: mail.DurationOf(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	c := h.configs[0]
	c.Name, c.Dir, c.Cluster.Listen = "m2", t.TempDir(), freeAddr(t)
	c.Cluster.Advertise = c.Cluster.Listen

	// The first attempt reaches no member, but chooses the ID. The second stops
	// partway, as if it had been killed.
	_, _ = boundary.Join(h.ctx, c, freeAddr(t), text)
	dir := datadir.IdentityDir(c.Dir)
	var pending datadir.Identity
	saved, readErr := os.ReadFile(filepath.Join(dir, datadir.FilePending))
	token, err := pki.ParseToken(text)
	if err := errors.Join(readErr, err, json.Unmarshal(saved, &pending)); err != nil {
		t.Fatal(err)
	}
	request := enroll.Request{Member: tables.Member{ID: pending.ID, Name: c.Name, Addr: c.Cluster.Advertise}, Format: fsm.Format}
	if _, err := enroll.Join(h.ctx, dir, h.configs[0].Cluster.Listen, token, request); err != nil {
		t.Fatal(err)
	}

	if _, err := boundary.Join(h.ctx, c, h.configs[0].Cluster.Listen, text); err != nil {
		t.Errorf("retrying the join failed: %v", err)
	}
}

func TestJoinWithoutValidTokenWritesNothing(t *testing.T) {
	h := newTestBoundary(t, 1)
	m := h.members[0]
	text, textErr := m.NewToken(h.ctx, api.TokenRequest{Role: "reader", MaxUses: 1, TTL: mail.DurationOf(time.Hour)})
	spent, spentErr := pki.ParseToken(text)
	madeUp, madeUpErr := pki.NewToken(spent.Pin(), rand.Reader)
	_, csr, csrErr := pki.NewRequest()
	enrollErr := boundary.Enroll(h.ctx, t.TempDir(), "monitor", m.cfg.Cluster.Listen, text)
	if err := errors.Join(textErr, spentErr, madeUpErr, csrErr, enrollErr); err != nil {
		t.Fatal(err)
	}

	before, _ := m.fsm.Applied()
	row := tables.Member{ID: 7, Name: "stranger", Addr: "192.0.2.1:1"}
	for _, token := range []pki.Token{madeUp, spent} {
		for _, req := range []enroll.Request{{Member: row, CSR: csr, Format: fsm.Format}, {Client: "stranger", CSR: csr}} {
			_, err := enroll.Exchange(h.ctx, m.cfg.Cluster.Listen, token, req)
			if err == nil || !strings.Contains(err.Error(), "unknown or has already been used") {
				t.Errorf("join: %v", err)
			}
		}
	}
	for index, _ := m.fsm.Applied(); index > before; index-- {
		var entry raft.Log
		if err := m.stores.Log.GetLog(index, &entry); err != nil {
			t.Fatal(err)
		}
		if kind := command.KindOf(&entry); kind == command.KindMemberAdd || kind == command.KindPeer {
			t.Errorf("a rejected request added an entry of kind %d to the log", kind)
		}
	}
}

// If an administrator forgets to move the old data directory away, the member
// it belongs to must not be replaced, because it may still be intact.
func TestJoinWithUsedDirectoryReplacesNobody(t *testing.T) {
	h := newTestBoundary(t, 3)
	token, err := h.members[0].NewToken(h.ctx, api.TokenRequest{Role: "member", Replace: "m1", MaxUses: 1, TTL: mail.Duration(time.Hour.Milliseconds())})
	if err != nil {
		t.Fatal(err)
	}
	c := h.configs[0]
	c.Dir = t.TempDir()
	if err := os.CopyFS(datadir.IdentityDir(c.Dir), os.DirFS(datadir.IdentityDir(h.configs[0].Dir))); err != nil {
		t.Fatal(err)
	}
	if _, err := boundary.Join(h.ctx, c, h.configs[0].Cluster.Listen, token); err == nil || !strings.Contains(err.Error(), "already belongs to a member") {
		t.Errorf("join: %v", err)
	}
	if m := h.members[0].fsm.Settings().Member(h.members[0].id.ID); m == nil || m.IsRetired() {
		t.Errorf("the member was replaced: %+v", m)
	}
}

// In a single-member cluster, one disk is a majority and there are no shadow servers.
func TestOneMember(t *testing.T) {
	h := newTestBoundary(t, 1)
	if b := h.members[0].fsm.Settings().Boundary; time.Since(b.Created.Std()).Abs() > time.Hour || b.QuorumReturned != 0 {
		t.Errorf("got Created %v and QuorumReturned %v, want a recent time and 0", b.Created, b.QuorumReturned)
	}
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.send(10)
	h.stop(0)
	h.start(0)
	h.ready()
	v := h.members[0].fsm.View()
	accepted := uint64(0)
	for count := range v.MailCounts(0, h.members[0].now().Add(time.Hour)) {
		accepted += count.Accepted
	}
	v.Close()
	if accepted < 10 {
		t.Errorf("after a restart, the state counts %d of 10 accepted messages", accepted)
	}
	h.send(10)
	h.sameState()
}

// Once a member has caught up, it has applied everything that was committed
// beforehand. It can't catch up without a quorum.
func TestCatchUp(t *testing.T) {
	h := newTestBoundary(t, 3)
	for _, m := range h.members {
		before, _ := h.members[0].fsm.Applied()
		h.propose(command.KindTick, command.Tick{})
		if err := m.catchUp(h.ctx); err != nil {
			t.Fatal(err)
		}
		if at, _ := m.fsm.Applied(); at <= before {
			t.Errorf("caught up to %d, but an entry after %d was committed", at, before)
		}
	}
	h.stop(1)
	h.stop(2)
	ctx, cancel := context.WithTimeout(h.ctx, 3*time.Second)
	defer cancel()
	if err := h.members[0].catchUp(ctx); err == nil {
		t.Error("a member caught up without a quorum")
	}
}

// No member permanently rejects a new domain's recipients, even immediately
// after the domain is created.
func TestVerifyKnowsWhatIsCommitted(t *testing.T) {
	h := newTestBoundary(t, 3)
	for i := range 30 {
		domain := fmt.Sprintf("d%d.test", i)
		h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: domain, Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"}}})
		for _, m := range h.members {
			h.until(domain+" is known", func() bool { // on a busy machine, a short lease may lapse briefly
				err := m.queue.Verify(h.ctx, mail.Address{Local: "u", Domain: domain}, false)
				if r := (*mail.Reply)(nil); errors.As(err, &r) && r.Permanent() {
					t.Fatalf("%s: %s: %v", m.cfg.Name, domain, err)
				}
				return err == nil
			})
		}
	}
	h.until("a recipient in an unknown domain is rejected", func() bool {
		err := h.members[2].queue.Verify(h.ctx, mail.Address{Local: "u", Domain: "elsewhere.example"}, false)
		if err == nil {
			t.Fatal("recipient was accepted, want an error")
		}
		r := (*mail.Reply)(nil)
		return errors.As(err, &r) && r.Code == 550
	})
}
