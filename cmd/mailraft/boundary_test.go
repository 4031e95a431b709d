package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin"
	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/alert"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// testBoundary is a fake cluster that serves member m1's API to test scripts.
// It applies log entries directly, so all IDs and times are reproducible.
type testBoundary struct {
	f        *fsm.FSM
	mu       sync.Mutex
	index    uint64
	now      mail.Time
	lost     atomic.Bool // quorum is lost
	full     atomic.Bool // the disk is full
	odd      atomic.Bool // the members' states have diverged
	squeezed atomic.Bool // the disk is nearly full
	faulty   atomic.Bool // a certificate has the wrong key
	damaged  atomic.Bool // m1 is missing a message's content
}

const m1, m2, m3 = mail.MemberID(0x11), mail.MemberID(0x22), mail.MemberID(0x33)

func newBoundary() (*testBoundary, func() error, error) {
	fatal := func(err error) { panic(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		return nil, nil, err
	}
	b := &testBoundary{f: fsm.New(db, fatal, hclog.NewNullLogger()), now: mail.At(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))}
	b.bootstrap()
	b.addMessages()
	return b, func() error { b.f.Close(); return db.Close() }, nil
}

// readInventory simulates copy a as a Maildir in which cy has deleted all mail
// and every other mailbox is empty. The other copies, which use IMAP, are
// unreachable, and so is cy's mailbox at the address maildir:/srv/damaged.
func (b *testBoundary) readInventory(_ context.Context, c tables.Copy, mailbox string, _ mail.Time) (map[mail.ID]string, error) {
	if c.Name != "a" {
		return nil, errors.New("connection refused")
	}
	if c.Addr == "maildir:/srv/damaged" && mailbox == "cy@example.test" {
		return nil, errors.New("permission denied")
	}
	v := b.f.View()
	defer v.Close()
	folders := map[mail.ID]string{}
	for d := range v.SafetyNet("DB1", 0, 0) {
		if mailbox == "cy@example.test" {
			folders[d.ID] = mail.ExpungedFolder
		}
	}
	return folders, nil
}

// listen serves the API on a Unix socket and returns a function that stops the server.
func (b *testBoundary) listen(path string) (func(), error) {
	l, err := admin.Listen(path, 0o600)
	if err != nil {
		return nil, err
	}
	s := admin.New(admin.Config{State: b.f, Proposer: b, Contents: b, Host: b, Boundary: b, CA: b, Recipients: b, Inventory: b.readInventory, Logger: hclog.NewNullLogger(), FindMember: func(_ context.Context, _ mail.MemberID, addr string) error {
		if addr == "127.0.0.1:5009" {
			return nil
		}
		return errors.New("connection refused")
	}})
	s.TestAlert, s.Rates = b.testAlert, b.rates
	s.TestLogins = testLogins
	s.Self = m1
	s.CatchUp = func(context.Context) error { return nil }
	s.Tracking = func(_ context.Context, f api.Filter) (found api.Tracked, err error) {
		if f.Search == "invoice" {
			found.Items = []api.Message{{Subject: "Invoice 2"}, {Subject: "Invoice 1"}}
		}
		return found, nil
	}
	srv, done := &http.Server{Handler: s.API()}, make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(l) }()
	return func() { srv.Close(); <-done }, nil
}

// testLogins simulates a login test, in which m2 has the wrong password for out.test.
func testLogins(_ context.Context, addr directory.Addr) []api.LoginResult {
	results := []api.LoginResult{{Member: "m1", Session: "logged in as relay"}, {Member: "m2", Session: "logged in as relay"}}
	if strings.EqualFold(string(addr), "smtp://out.test") {
		results[1] = api.LoginResult{Member: "m2", Error: "535 5.7.8 wrong password"}
	}
	return results
}

// testAlert simulates sending a test alert. Only delivery to ops@example.net succeeds.
func (b *testBoundary) testAlert(_ context.Context, dryRun bool) (t api.AlertTest, err error) {
	v := b.f.View()
	defer v.Close()
	to := v.Params().AlertAddress
	if to == "" {
		return t, alert.ErrDisabled
	}
	t.Subject, t.Text = "Test: mailraft test: Mail flows.", "Mail flows.\n"
	if dryRun {
		return t, nil
	}
	r := api.AlertResult{To: to, Error: "connection refused"}
	if to == "ops@example.net" {
		r = api.AlertResult{To: to, Reply: "250 2.0.0 saved"}
	}
	t.Results = []api.AlertResult{r}
	return t, nil
}

// rates returns fixed mail rates in three steps that span the given period. The
// first step has no data.
func (b *testBoundary) rates(minutes int) api.Rates {
	step := mail.Duration(minutes/3) * 60_000
	return api.Rates{Start: b.now.Add(-3 * step.Std()), Step: step, Accepted: []float64{-1, 20.5, 0.0167}, Delivered: []float64{-1, 19, 0},
		Deferred: []float64{-1, 0, 1}, Rejected: []float64{-1, 0.25, 0}, Queue: []int{-1, 1090, 1091}}
}

func (b *testBoundary) bootstrap() {
	b.must(command.KindCreate, command.Found{Boundary: "b1", Name: "test", CA: []byte("oldpin"), First: tables.Member{ID: m1, Name: "m1"},
		Format: fsm.Format})
	var c raft.Configuration
	for _, id := range []mail.MemberID{m1, m2, m3} {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(id.String()), Address: "x"})
	}
	b.apply(&raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
	b.must(command.KindToken, command.TokenAdd{Role: "member", Until: b.now.Add(time.Hour), Uses: 9})
	b.must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: m2, Name: "m2"}})
	b.must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: m3, Name: "m3"}})
	for i, id := range []mail.MemberID{m1, m2, m3} {
		b.must(command.KindMemberUp, command.MemberChange{Member: id, Addr: fmt.Sprintf("127.0.0.1:500%d", i), SMTP: fmt.Sprintf("127.0.0.1:252%d", i), Site: "north"})
	}
	b.must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:24"}}})
	b.must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "example.test", Kind: 1, AnyMailbox: true, Database: "DB1"}}})
}

// addMessages adds a delivered, a deferred, a new and a suspended message.
func (b *testBoundary) addMessages() {
	delivered := b.accept(1, "ann@client.test", 1000, "bob@example.test", "cy@example.test")
	ok := mail.Outcome{Result: mail.Delivered, Reply: mail.Reply{Code: 250, Enhanced: "2.0.0", Text: "saved"}, Remote: "127.0.0.1:24", Copy: "a", Activation: 1}
	second := ok
	second.Recipient = 1
	b.report(delivered, ok, second)
	deferred := b.accept(2, "ann@client.test", 5<<20, "dan@example.test")
	b.report(deferred, mail.Outcome{Result: mail.Deferred, Next: b.now.Add(time.Hour), Copy: "a", Activation: 1, Reply: mail.Reply{Code: 451, Enhanced: "4.3.0", Text: "mailbox busy"}})
	b.accept(3, "", 2000, "eve@example.test")
	suspended := b.accept(4, "fay@other.test", 3000, "bob@example.test")
	b.must(command.KindMessage, command.MessageChange{Op: "suspend", IDs: []mail.ID{suspended}, By: "op", Reason: "looks odd"})
}

func (b *testBoundary) accept(n byte, from string, size int64, to ...string) mail.ID {
	b.now = b.now.Add(time.Minute)
	return b.must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: n}, Size: size, Sum: 7, NotAfter: b.now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{ReversePath: from, Recipients: to}, Primary: m1, Holders: []mail.MemberID{m1, m2, m3},
		Trace:  mail.Trace{User: strings.Split(from, "@")[0], Helo: "client.test", Address: "192.0.2.1", By: "m1.test", Protocol: "ESMTP"},
		Fields: mail.Fields{MessageID: fmt.Sprintf("<%d@client.test>", n), Subject: "hello"}}}).ID
}

func (b *testBoundary) report(id mail.ID, o ...mail.Outcome) {
	b.now = b.now.Add(time.Second)
	b.must(command.KindReport, command.Report{Member: m1, Reports: []mail.AttemptResult{{ID: id, Outcomes: o}}})
}

func (b *testBoundary) must(k command.Kind, body any) command.Result {
	a, err := b.Propose(context.Background(), k, body)
	if err != nil || a.Rejected != nil {
		panic(fmt.Sprint(k, err, a.Rejected))
	}
	return a
}

func (b *testBoundary) apply(l *raft.Log) command.Result {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.index++
	l.Index, l.Term = b.index, 1
	a, err := command.DecodeResult(b.f.ApplyBatch([]*raft.Log{l})[0].([]byte))
	if err != nil {
		panic(err)
	}
	return a
}

func (b *testBoundary) Try(entries [][]byte) []command.Result { return b.f.Try(entries) }

func (b *testBoundary) Propose(_ context.Context, k command.Kind, body any) (command.Result, error) {
	if b.lost.Load() {
		return command.Result{}, fmt.Errorf("propose: %w", admin.ErrNoQuorum)
	}
	e, err := command.Encode(k, setOperator(body))
	if err != nil {
		return command.Result{}, err
	}
	command.SetTimestamp(e, b.now)
	return b.apply(&raft.Log{Type: raft.LogCommand, Data: e}), nil
}

// setOperator replaces the operator's username, which varies between hosts, with "op".
func setOperator(body any) any {
	if r, ok := body.(command.Recorded); ok {
		r.Command, r.Record.By = setOperator(r.Command), "op"
		return r
	}
	v := reflect.New(reflect.TypeOf(body)).Elem()
	v.Set(reflect.ValueOf(body))
	if by := v.FieldByName("By"); by.IsValid() && by.String() != "" {
		by.SetString("op")
	}
	return v.Interface()
}

type nopCloser struct{ io.ReadSeeker }

func (nopCloser) Close() error { return nil }

func (b *testBoundary) Open(_ context.Context, id mail.ContentID) (io.ReadSeekCloser, error) {
	if id != (mail.ContentID{15: 1}) {
		return nil, errors.New("no peer has it")
	}
	body := "Subject: hello\r\n\r\n"
	return nopCloser{strings.NewReader(body + strings.Repeat("x", 1000-len(body)))}, nil
}

// MissingContent reports that the first active message is stored only on m3.
func (b *testBoundary) MissingContent(_ context.Context, but mail.MemberID) (list []api.MissingContent, _ error) {
	v := b.f.View()
	defer v.Close()
	for m := range v.Messages(mail.ID{}) {
		if but == m3 && m.Active() {
			return []api.MissingContent{{ID: m.ID, Sender: m.Envelope.ReversePath, Size: m.Content.Size, Active: true}}, nil
		}
	}
	return nil, nil
}

func (b *testBoundary) Reports(context.Context) api.Reports {
	index, _ := b.f.Applied()
	s := api.MemberStatus{ID: m1, Name: "m1", Version: "1.2.3", Role: api.RaftLeader, Leader: m1, Term: 1, CommitIndex: index, AppliedIndex: index,
		LeaseLeft: 7000, DiskFree: 5 << 30, DiskTotal: 9 << 30, ContentBytes: 1 << 20, ContentSegments: 1, StateBytes: 4096,
		Pressure: pressure(b.squeezed.Load()), LogBytes: 65536, CertNotAfter: b.now.Add(60 * 24 * time.Hour), Uptime: 3_600_000}
	leader := api.LeaderView{TimeTrusted: true,
		Progress: []api.MemberProgress{{ID: m1, AppliedIndex: index}, {ID: m2, AppliedIndex: index}, {ID: m3, AppliedIndex: index - 2}}}
	if b.lost.Load() {
		s.Role, s.Leader = "follower", 0
	}
	if b.damaged.Load() {
		s.Refill = api.Refill{Missing: 1, Unavailable: 1}
	}
	if b.faulty.Load() {
		s.Faults = []string{"SMTP listener 192.0.2.11:25 will not offer TLS after a restart: private key does not match public key"}
	}
	return api.Reports{Self: m1, ByMember: map[mail.MemberID]api.MemberReport{m1: {MemberStatus: s, LeaderView: leader}}}
}

// Check reports that the servers for accepts-all.test accept every recipient.
func (b *testBoundary) Check(_ context.Context, server directory.Addr, _ string) error {
	if strings.Contains(string(server), "accepts-all.test") {
		return fmt.Errorf("cannot verify recipients with %s: it accepts every address", server)
	}
	return nil
}

// IsUnknown returns true because the scripts' mailbox servers have no postmaster.
func (b *testBoundary) IsUnknown(context.Context, directory.Addr, string) bool { return true }

// LastReply returns an empty reply because no mail has arrived.
func (b *testBoundary) LastReply(mail.Address) (string, mail.Time) { return "", 0 }

func pressure(squeezed bool) api.Pressure {
	p := api.Pressure{Level: "normal", Resources: []api.Resource{
		{Name: "disk", Value: 5 << 30, Level: "normal", Medium: 2 << 30, High: 1 << 30, Headroom: 3 << 30},
		{Name: "memory", Value: 1 << 29, Level: "normal", Medium: math.MaxInt64, High: math.MaxInt64, Headroom: math.MaxInt64 - 1<<29},
		{Name: "queue", Value: 3, Level: "normal", Medium: 100_000, High: 1_000_000, Headroom: 99_997}}}
	if squeezed {
		p.Level = "medium"
		p.Resources[0] = api.Resource{Name: "disk", Value: 3 << 29, Level: "medium", Medium: 2 << 30, High: 1 << 30, Headroom: 1 << 29}
	}
	return p
}

func (b *testBoundary) Ready() []api.Check {
	return []api.Check{{Name: "quorum", OK: !b.lost.Load(), Reason: "no lease"}, {Name: "disk", OK: !b.full.Load(), Reason: "1 GiB is free, 2 GiB must be"}}
}

// NewCA returns a fake CA whose certificate is just its pin. See CAExpiry.
func (b *testBoundary) NewCA() (command.CAChange, error) {
	return command.CAChange{Op: ops.Rotate, Pin: "newpin", PreviousPin: "oldpin", CA: []byte("newpin"), CAKey: []byte("key"),
		Secrets: map[string][]byte{"": []byte("secret")}}, nil // test members have no keys
}

func (b *testBoundary) CAExpiry(der []byte) (string, mail.Time) {
	return string(der), b.now.Add(1000 * 24 * time.Hour)
}

func (b *testBoundary) TransferLeader(_ context.Context, to mail.MemberID) (mail.MemberID, error) {
	if to == 0 {
		to = m2
	}
	return to, nil
}

func (b *testBoundary) NewToken(_ context.Context, o api.TokenRequest) (string, error) {
	if o.Replace != "" {
		return "secret-for-" + o.Replace, nil
	}
	return fmt.Sprintf("secret-%s-%d", o.Role, o.MaxUses), nil
}

func (b *testBoundary) StateHash(context.Context) ([]api.MemberHash, error) {
	index, _ := b.f.Applied()
	list := []api.MemberHash{{Member: "m1", Index: index, Hash: "aa11"}, {Member: "m2", Index: index, Hash: "aa11"}}
	if b.odd.Load() {
		list[1].Hash = "bb22"
	}
	return list, nil
}
