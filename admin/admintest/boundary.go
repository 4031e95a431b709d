// Package admintest provides an in-memory cluster for testing the admin API.
//
// A [Boundary] runs the real state machine, but without Raft or a network.
// Tests commit commands directly, and set exported fields to control everything
// else that a member would provide. Use [New] for a plain three-member cluster,
// [NewTopology] for shards or a witness, and [NewSite] for a pair of mailbox
// servers.
package admintest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"sync"
	"testing"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/coverage"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Boundary is a fake cluster as seen from its leader, M1. It implements the
// interfaces that package admin needs from a member. Access to the exported
// fields isn't synchronized.
type Boundary struct {
	t  *testing.T
	fs vfs.FS // holds db
	db *state.DB
	f  *fsm.FSM
	// mu serializes calls to apply.
	mu    sync.Mutex
	Index uint64    // index of the last log entry
	Now   mail.Time // timestamp for the next log entry

	// The remaining fields control what the interface methods at the end of
	// this file do and return. They're independent of the replicated state, so
	// Member's term and indexes needn't match the log's.
	CAExpires   mail.Time
	NoQuorum    bool // makes Propose fail
	Member      api.MemberStatus
	LeaderView  api.LeaderView                  // only meaningful while Member is the leader
	Unreachable map[mail.MemberID]mail.Duration // members that Member can't reach, and for how long
	// Reported is returned by Reports, which copies Member, LeaderView and
	// Unreachable into Member's own report.
	Reported               map[mail.MemberID]api.MemberReport
	Checks                 []api.Check
	Hashes                 []api.MemberHash
	MissingContentMessages []api.MissingContent // returned by MissingContent
	// Content holds the message content that Open returns. Accept doesn't add to it.
	Content    map[mail.ContentID]string
	AfterEntry func(*tables.View) // if non-nil, called after Propose applies each entry
}

// Start is the initial value of Boundary.Now.
var Start = mail.At(time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC))

// M1, M2 and M3 are the IDs of the first three members. M1 is the leader.
const M1, M2, M3 = mail.MemberID(1), mail.MemberID(2), mail.MemberID(3)

// New returns a cluster of three running members. It accepts all mail for
// example.test and delivers it to the mailbox database DB1. The cluster is
// closed when the test ends.
func New(t *testing.T) *Boundary {
	t.Helper()
	return NewTopology(t, 1, 1, 1)
}

// NewInFormat is like New, but the cluster starts in the given log entry format
// instead of the newest, as it would if an earlier release had created it.
func NewInFormat(t *testing.T, format uint64) *Boundary {
	t.Helper()
	return newBoundary(t, format, []int{1, 1, 1})
}

// Witness can be passed to NewTopology in place of a shard number.
const Witness = 0

// NewTopology is like New, but creates one member for each argument, which is
// either a shard number (starting at 1) or Witness. The first argument stands
// for M1, which is always in shard 1. For example, NewTopology(t, 1, 1,
// Witness) creates two members that store mail and a witness.
//
// The members have IDs 1, 2, … and are named m1, m2, …, except that the witness
// is named w1.
func NewTopology(t *testing.T, shards ...int) *Boundary {
	t.Helper()
	return newBoundary(t, fsm.Format, shards)
}

func newBoundary(t *testing.T, format uint64, shards []int) *Boundary {
	t.Helper()
	b := &Boundary{t: t, fs: vfs.NewMem(), Now: Start, Content: map[mail.ContentID]string{}}
	b.open()
	t.Cleanup(b.close)

	b.Member = api.MemberStatus{ID: M1, Name: "m1", Version: "1.2.3", Role: api.RaftLeader, Leader: M1, Term: 4, CommitIndex: 99,
		AppliedIndex: 98, Lag: 1, LeaseLeft: 7000, DiskFree: 5 << 30, DiskTotal: 9 << 30,
		Pressure: api.Pressure{
			Level: api.PressureNormal,
			Resources: []api.Resource{
				{Name: "disk", Value: 5 << 30, Level: api.PressureNormal, Medium: 2 << 30, High: 1 << 30, Headroom: 3 << 30},
				{Name: "memory", Unknown: true, Level: api.PressureNormal},
			},
		},
		ContentBytes: 1 << 20, ContentSegments: 3, Sessions: 2, Uptime: 60_000, CertNotAfter: Start.Add(60 * 24 * time.Hour)}
	b.LeaderView = api.LeaderView{TimeTrusted: true, Progress: []api.MemberProgress{{ID: M2, AppliedIndex: 97}, {ID: M3, AppliedIndex: 96}}}
	b.Checks = []api.Check{{Name: "quorum", OK: true}, {Name: "disk", OK: true}}

	b.createBoundary(format, shards)
	return b
}

func (b *Boundary) open() {
	fatal := func(err error) { panic(err) }
	db, err := state.Open(state.Options{FS: b.fs, Dir: "state", Fatal: fatal, Logger: hclog.NewNullLogger()})
	if err != nil {
		b.t.Fatal(err)
	}
	b.db, b.f = db, fsm.New(db, fatal, hclog.NewNullLogger())
}

func (b *Boundary) close() {
	b.f.Close()
	b.db.Close()
}

// Restart reopens the state machine from its stored state. No view may be open.
func (b *Boundary) Restart() {
	b.db.Sync()
	b.close()
	b.open()
}

// SetVoters makes the members with IDs 1 to n the voters.
func (b *Boundary) SetVoters(n int) {
	var c raft.Configuration
	for i := range n {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(mail.MemberID(i + 1).String()), Address: "x"})
	}
	b.apply(&raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)})
}

// createBoundary commits the commands that found the cluster, add and start its
// members, and set up DB1 and example.test.
func (b *Boundary) createBoundary(format uint64, shards []int) {
	b.Must(command.KindCreate, command.Found{
		Boundary: "b1",
		Name:     "test",
		First:    tables.Member{ID: M1, Name: "m1", Addr: "127.0.0.1:1", Site: "north"},
		Format:   format,
	})

	b.SetVoters(len(shards))

	// A member's join token determines its shard, which is stored zero-based,
	// or makes it a witness. The tokens here all have a zero hash, so each
	// replaces the previous one. Consecutive members of the same kind share a
	// token.
	for i := 1; i < len(shards); i++ {
		token := command.TokenAdd{Role: tables.RoleMember, Until: b.Now.Add(time.Hour), Uses: 9}
		member := tables.Member{ID: mail.MemberID(i + 1), Name: fmt.Sprint("m", i+1)}
		if shards[i] == Witness {
			token.Witness, member.Name = true, "w1"
		} else {
			token.Shard = tables.Shard(shards[i] - 1)
		}
		if i == 1 || shards[i] != shards[i-1] {
			b.Must(command.KindToken, token)
		}
		b.Must(command.KindMemberAdd, command.MemberAdd{Member: member})
	}

	for i := range shards {
		b.Must(command.KindMemberUp, command.MemberChange{
			Member: mail.MemberID(i + 1),
			Addr:   fmt.Sprintf("127.0.0.1:%d", i+1),
			SMTP:   "127.0.0.1:2525",
			Host:   fmt.Sprintf("mx%d.test", i+1),
			Site:   "north",
		})
	}

	b.Must(command.KindDatabase, command.DatabaseChange{
		Op:     ops.Put,
		Name:   "DB1",
		Copies: []tables.Copy{{Name: "a", Addr: "lmtp://127.0.0.1:24"}},
	})
	b.Must(command.KindDirectory, command.Directory{
		Domains: []api.Domain{{Name: "example.test", Kind: 1 /* api.Accepted */, AnyMailbox: true, Database: "DB1"}},
	})
}

// apply gives l the next log index, applies it to the state machine and returns
// the result. The term is always 1, so commands that are only valid in the
// current term, such as MemberDown and Health, must set Term to 1.
func (b *Boundary) apply(l *raft.Log) command.Result {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.Index++
	l.Index, l.Term = b.Index, 1
	a, err := command.DecodeResult(b.f.ApplyBatch([]*raft.Log{l})[0].([]byte))
	if err != nil {
		b.t.Error(err)
	}
	return a
}

// Must commits a command and returns its result. It fails the test if the
// command can't be committed or is rejected.
func (b *Boundary) Must(k command.Kind, body any) command.Result {
	b.t.Helper()
	a, err := b.Propose(b.t.Context(), k, body)
	if err != nil || a.Rejected != nil {
		b.t.Fatalf("kind %d: %v %v", k, err, a.Rejected)
	}
	return a
}

// OnlyM1 can be passed after the recipients in Accept to store the content on M1 alone.
const OnlyM1 = "only m1"

// Accept advances the clock by a minute, accepts a message with M1 as its
// primary server, and returns its queue ID. Unless OnlyM1 is given, the message
// is recorded as stored on M1, M2 and M3, whatever the topology. Its checksum
// is arbitrary. n determines the content ID and Message-ID, and must be unique.
func (b *Boundary) Accept(n byte, from string, size int64, to ...string) mail.ID {
	b.t.Helper()
	b.Now = b.Now.Add(time.Minute)
	holders := []mail.MemberID{M1, M2, M3}
	if to[len(to)-1] == OnlyM1 {
		holders, to = holders[:1], to[:len(to)-1]
	}
	s := mail.Submission{Content: mail.Content{ID: mail.ContentID{15: n}, Size: size, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{ReversePath: from, Recipients: to}, Primary: M1, Holders: holders,
		Trace:  mail.Trace{Helo: "client.test", Address: "192.0.2.1", By: "m1.test", Protocol: "ESMTP"},
		Fields: mail.Fields{MessageID: fmt.Sprintf("<%d@client.test>", n), Subject: "hello"}}
	return b.Must(command.KindAccept, command.Accept{Submission: s}).ID
}

// AcceptOn accepts a message for bob@example.test that's stored on the given
// members. The first is its primary server. n must be unique, as for Accept,
// but the clock doesn't advance.
func (b *Boundary) AcceptOn(n byte, holders ...mail.MemberID) mail.ID {
	b.t.Helper()
	return b.Must(command.KindAccept, command.Accept{Submission: mail.Submission{
		Content:  mail.Content{ID: mail.ContentID{15: n}, Size: 100, Sum: 7, NotAfter: b.Now.Add(10 * time.Minute)},
		Envelope: mail.Envelope{Recipients: []string{"bob@example.test"}},
		Primary:  holders[0],
		Holders:  holders,
	}}).ID
}

// Join advances the clock by a minute and adds a running member to the first
// shard. The member is a non-voter and has no content yet.
func (b *Boundary) Join(id mail.MemberID, name string) {
	b.t.Helper()
	b.Now = b.Now.Add(time.Minute)
	b.Must(command.KindToken, command.TokenAdd{Role: tables.RoleMember, Until: b.Now.Add(time.Hour)})
	b.Must(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: id, Name: name}})
	b.Must(command.KindMemberUp, command.MemberChange{Member: id})
}

// Fail marks the given members as down and has the others take over their messages.
func (b *Boundary) Fail(ids ...mail.MemberID) {
	b.t.Helper()
	for _, id := range ids {
		b.Must(command.KindMemberDown, command.MemberChange{Member: id, Term: 1})
	}
	for _, id := range ids {
		for range 2 { // a takeover has two phases: the messages that the member delivers, then those it backs up
			b.Must(command.KindTakeover, command.MemberChange{Member: id, Rows: 100})
		}
	}
}

// Report advances the clock by a second and commits the outcomes of M1's
// attempt to deliver message id.
func (b *Boundary) Report(id mail.ID, o ...mail.Outcome) {
	b.t.Helper()
	b.Now = b.Now.Add(time.Second)
	b.Must(command.KindReport, command.Report{Member: M1, Reports: []mail.AttemptResult{{ID: id, Outcomes: o}}})
}

// SetHealth records that a majority of the members consider the named copy of a
// mailbox database healthy or down.
func (b *Boundary) SetHealth(database, copy string, healthy bool) {
	b.t.Helper()
	v := b.View()
	d, _ := v.Database(database)
	v.Close()
	for _, c := range d.Copies {
		if c.Name == copy {
			h := command.CopyHealth{Database: database, Copy: copy, Addr: c.Addr, Healthy: healthy}
			if !healthy {
				h.Text = "connection refused"
			}
			b.Must(command.KindHealth, command.Health{Term: 1, Copies: []command.CopyHealth{h}})
		}
	}
}

// Pass advances the clock by d. It commits an entry at least every nine
// minutes, because the state machine treats a gap of over ten as a loss of
// quorum.
func (b *Boundary) Pass(d time.Duration) {
	for end := b.Now.Add(d); b.Now < end; {
		b.Now = min(b.Now.Add(9*time.Minute), end)
		b.Must(command.KindTick, command.Tick{})
	}
}

// AcceptSamples accepts four messages, one in each state that the API
// distinguishes, and returns their queue IDs.
func (b *Boundary) AcceptSamples() (delivered, deferred, ready, suspended mail.ID) {
	// The outcomes name DB1's only copy, "a", in its first activation.
	delivered = b.Accept(1, "ann@client.test", 1000, "bob@example.test", "cy@example.test")
	b.Report(delivered,
		mail.Outcome{Recipient: 0, Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1},
		mail.Outcome{Recipient: 1, Result: mail.Delivered, Reply: mail.Reply{Code: 250, Text: "ok"}, Copy: "a", Activation: 1})
	deferred = b.Accept(2, "ann@client.test", 5<<20, "dan@example.test")
	b.Report(deferred, mail.Outcome{Recipient: 0, Result: mail.Deferred, Next: b.Now.Add(time.Hour), Copy: "a", Activation: 1,
		Reply: mail.Reply{Code: 451, Enhanced: "4.3.0", Text: "mailbox busy"}})
	ready = b.Accept(3, "", 2000, "eve@example.test")
	suspended = b.Accept(4, "fay@other.test", 3000, "bob@example.test")
	b.Must(command.KindMessage, command.MessageChange{Op: ops.Suspend, IDs: []mail.ID{suspended}})
	return delivered, deferred, ready, suspended
}

// The remaining methods implement the interfaces that package admin depends on.

func (b *Boundary) View() *tables.View { return b.f.View() }

func (b *Boundary) Changed() <-chan struct{} { return b.f.Changed() }

func (b *Boundary) TakeScheduled(primary mail.MemberID) map[tables.Lane]mail.Time {
	return b.f.TakeScheduled(primary)
}

func (b *Boundary) LastControlIndex() uint64 { return b.f.LastControlIndex() }

func (b *Boundary) Coverage() *coverage.Sums { return b.f.Coverage() }

func (b *Boundary) Try(entries [][]byte) []command.Result { return b.f.Try(entries) }

func (b *Boundary) Propose(ctx context.Context, k command.Kind, body any) (command.Result, error) {
	if b.NoQuorum {
		return command.Result{}, fmt.Errorf("propose: %w", context.DeadlineExceeded)
	}
	e, err := command.Encode(k, body)
	if err != nil {
		return command.Result{}, err
	}
	command.SetTimestamp(e, b.Now)
	a := b.apply(&raft.Log{Type: raft.LogCommand, Data: e})
	if b.AfterEntry != nil {
		v := b.f.View()
		defer v.Close()
		b.AfterEntry(v)
	}
	return a, nil
}

type nopCloser struct{ io.ReadSeeker }

func (nopCloser) Close() error { return nil }

func (b *Boundary) Open(_ context.Context, id mail.ContentID) (io.ReadSeekCloser, error) {
	s, ok := b.Content[id]
	if !ok {
		return nil, fmt.Errorf("no peer has %s", id)
	}
	return nopCloser{bytes.NewReader([]byte(s))}, nil
}

func (b *Boundary) MissingContent(context.Context, mail.MemberID) ([]api.MissingContent, error) {
	return b.MissingContentMessages, nil
}

func (b *Boundary) Reports(context.Context) api.Reports {
	all := map[mail.MemberID]api.MemberReport{}
	maps.Copy(all, b.Reported)
	own := all[b.Member.ID]
	own.MemberStatus, own.LeaderView, own.Unreachable = b.Member, b.LeaderView, b.Unreachable
	all[b.Member.ID] = own
	return api.Reports{Self: b.Member.ID, ByMember: all}
}

func (b *Boundary) Ready() []api.Check { return b.Checks }

func (b *Boundary) NewCA() (command.CAChange, error) {
	return command.CAChange{Op: ops.Rotate, Pin: "new", PreviousPin: "old", CA: []byte("new"), CAKey: []byte("key"),
		Secrets: map[string][]byte{"": []byte("secret")}}, nil // Secrets is keyed by public key, and test members have none
}

func (b *Boundary) CAExpiry(der []byte) (string, mail.Time) { return string(der), b.CAExpires }

func (b *Boundary) TransferLeader(_ context.Context, to mail.MemberID) (mail.MemberID, error) {
	return to, nil
}

func (b *Boundary) NewToken(_ context.Context, o api.TokenRequest) (string, error) {
	return fmt.Sprintf("token-%s-%d-%s", o.Role, o.MaxUses, o.TTL.Std()), nil
}

func (b *Boundary) StateHash(context.Context) ([]api.MemberHash, error) { return b.Hashes, nil }
