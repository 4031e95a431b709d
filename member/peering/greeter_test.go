package peering

import (
	"context"
	"crypto/x509"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port/porttest"
	"mailraft/fsm"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// loggedTerm describes one term in a log: Raft's no-op entry, followed by the
// given number of TermStart entries.
type loggedTerm struct{ term, nonce, entries uint64 }

// newGreeterWith returns a greeter whose log contains terms, the first
// appliedTerms of which have been applied.
func newGreeterWith(t *testing.T, appliedTerms int, terms ...loggedTerm) *Greeter {
	quiet, fatal := hclog.NewNullLogger(), func(err error) { t.Error(err) }
	db, err := state.Open(state.Options{FS: vfs.NewMem(), Dir: "/state", Fatal: fatal, Logger: quiet})
	if err != nil {
		t.Fatal(err)
	}
	machine, log := fsm.New(db, fatal, quiet), raft.NewInmemStore()
	t.Cleanup(func() {
		machine.Close()
		db.Close()
	})
	var entries []*raft.Log
	for i, term := range terms {
		start, err := command.Encode(command.KindTermStart, command.TermStart{Term: term.term, Leader: 1, Nonce: term.nonce})
		if err != nil {
			t.Fatal(err)
		}
		entries = append(entries, &raft.Log{Index: uint64(len(entries) + 1), Term: term.term, Type: raft.LogNoop})
		for range term.entries {
			entries = append(entries, &raft.Log{Index: uint64(len(entries) + 1), Term: term.term, Type: raft.LogCommand, Data: start})
		}
		if i+1 == appliedTerms {
			machine.Replay(slices.Values(entries))
		}
	}
	if err := log.StoreLogs(entries); err != nil {
		t.Fatal(err)
	}
	return &Greeter{Identity: &datadir.Identity{ID: 1}, State: machine, Log: log, Logger: quiet}
}

// After a crash, a member's applied state may stop short of the entry where its
// history diverged from the others'.
func TestForkIsFoundInTheUnappliedLog(t *testing.T) {
	common := loggedTerm{term: 1, nonce: 10, entries: 1}
	longer := loggedTerm{term: 1, nonce: 10, entries: 5}
	second := loggedTerm{term: 2, nonce: 20, entries: 2}
	otherSecond := loggedTerm{term: 2, nonce: 21, entries: 2}
	third := loggedTerm{term: 3, nonce: 30, entries: 2}
	for _, c := range []struct {
		name       string
		own, peers []loggedTerm // this member has applied all its terms, and the peer only its first one
		isFork     bool
	}{
		{name: "the same log", own: []loggedTerm{common, second}, peers: []loggedTerm{common, second}},
		{name: "the peer is ahead", own: []loggedTerm{common}, peers: []loggedTerm{common, second, third}},
		{name: "the peer has led in vain", own: []loggedTerm{common, third}, peers: []loggedTerm{common, second}},
		{name: "a later term replaces applied entries", own: []loggedTerm{longer}, peers: []loggedTerm{common, second}, isFork: true},
		{name: "a term began differently", own: []loggedTerm{common, second}, peers: []loggedTerm{common, otherSecond, third}, isFork: true},
	} {
		theirs := newGreeterWith(t, 1, c.peers...).newGreeting()
		verdict := newGreeterWith(t, len(c.own), c.own...).evaluatePeer(pki.Identity{Member: 2}, &theirs)
		if isFork := verdict.DenialReason != ""; isFork != c.isFork {
			t.Errorf("%s: denied with %q, want a denial: %v", c.name, verdict.DenialReason, c.isFork)
		}
	}
}

// readCounter counts the entries read from a log.
type readCounter struct {
	RaftLog
	reads int
}

func (c *readCounter) GetLog(index uint64, l *raft.Log) error {
	c.reads++
	return c.RaftLog.GetLog(index, l)
}

// A slow greeting would time out, and the member would never rejoin.
func TestGreetingReadsFewOfManyUnappliedEntries(t *testing.T) {
	g := newGreeterWith(t, 1,
		loggedTerm{term: 1, nonce: 10, entries: 1},
		loggedTerm{term: 2, nonce: 20, entries: 5000},
		loggedTerm{term: 4, nonce: 40, entries: 5000})
	log := &readCounter{RaftLog: g.Log}
	g.Log = log
	want := []tables.Term{{Term: 2, Begin: 3, Nonce: 20}, {Term: 4, Begin: 5004, Nonce: 40}}
	if got := g.newGreeting().Unapplied; !slices.Equal(got, want) {
		t.Errorf("unapplied terms = %v, want %v", got, want)
	}
	if log.reads > 100 {
		t.Errorf("greeting read %d entries, want at most 100", log.reads)
	}
}

// After a crash, an idle member's state can be a minute behind its log.
func TestMemberVotesImmediatelyAfterQuickRestart(t *testing.T) {
	for downFor, want := range map[time.Duration]bool{5 * time.Second: true, maxQuickRestart + 5*time.Second: false} {
		g := newGreeterWith(t, 1, loggedTerm{term: 1, nonce: 10, entries: 1})
		var configuration raft.Configuration
		for id := mail.MemberID(1); id <= 3; id++ {
			configuration.Servers = append(configuration.Servers, raft.Server{ID: raft.ServerID(id.String())})
		}
		g.State.Replay(slices.Values([]*raft.Log{
			{Index: 3, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(configuration)},
		}))
		g.started = time.Now()
		tick, err := command.Encode(command.KindTick, command.Tick{})
		if err != nil {
			t.Fatal(err)
		}
		command.SetTimestamp(tick, mail.At(g.started.Add(-downFor)))
		if err := g.Log.(raft.LogStore).StoreLog(&raft.Log{Index: 4, Term: 1, Type: raft.LogCommand, Data: tick}); err != nil {
			t.Fatal(err)
		}
		if got := g.startupCheckPassed([]mail.MemberID{1, 2, 3}, g.started, greeting{}); got != want {
			t.Errorf("down for %s: may vote without hearing from another voter = %v, want %v", downFor, got, want)
		}
	}
}

func TestAbstainsCountsOnlyVoters(t *testing.T) {
	const nonVoter = 4
	for _, c := range []struct {
		name       string
		self       mail.MemberID
		rolledBack mail.MemberID // in addition to member 2
		want       bool
	}{
		{name: "another voter", self: 1, rolledBack: 3, want: false},
		{name: "this voter", self: 1, rolledBack: 1, want: false},
		{name: "another non-voter", self: 1, rolledBack: nonVoter, want: true},
		{name: "this non-voter", self: nonVoter, rolledBack: nonVoter, want: true},
	} {
		g := newGreeterWith(t, 1, loggedTerm{term: 1, nonce: 10, entries: 1})
		var configuration raft.Configuration
		for id := mail.MemberID(1); id < nonVoter; id++ {
			configuration.Servers = append(configuration.Servers, raft.Server{ID: raft.ServerID(id.String())})
		}
		g.State.Replay(slices.Values([]*raft.Log{
			{Index: 3, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(configuration)},
		}))

		synctest.Test(t, func(t *testing.T) { // keeps the greetings recent
			reverted := peer{RolledBack: true, greetedAt: time.Now()}
			g.Identity.ID = c.self
			g.peers = map[mail.MemberID]peer{2: reverted}
			if c.rolledBack == c.self {
				g.condition.kind = rolledBack
			} else {
				g.peers[c.rolledBack] = reverted
			}
			if got := g.Abstains(2); got != c.want {
				t.Errorf("%s is also rolled back: Abstains = %t, want %t", c.name, got, c.want)
			}
		})
	}
}

// certifiedConn is a connection whose peer has presented a certificate.
type certifiedConn struct {
	net.Conn
	cert *x509.Certificate
}

func (c certifiedConn) Peer() pki.Identity                    { return pki.Identity{Member: 9} }
func (c certifiedConn) PeerCertificates() []*x509.Certificate { return []*x509.Certificate{c.cert} }

// Finishing a CA rotation clears the theft from the state immediately, but the
// port accepts the stolen CA for another second. An attacker who sends
// greetings continuously could use that window to claim a recovery, which would
// stop the member until an operator intervenes.
func TestUnknownMemberIsTrustedOnlyWithCurrentCA(t *testing.T) {
	present, stolen := porttest.New(t, "b1"), porttest.New(t, "b1")
	found, err := command.Encode(command.KindCreate, command.Found{Boundary: "b1", First: tables.Member{ID: 1}, CA: present.CA.Cert(),
		Format: fsm.Format})
	if err != nil {
		t.Fatal(err)
	}
	for signer, want := range map[*porttest.Boundary]kind{present: waiting, stolen: normal} {
		g := newGreeterWith(t, 1, loggedTerm{term: 1, nonce: 10, entries: 1})
		g.State.Replay(slices.Values([]*raft.Log{{Index: 3, Term: 1, Type: raft.LogCommand, Data: found}}))
		g.peers = map[mail.MemberID]peer{}
		c := certifiedConn{cert: signer.Issue(signer.Member(9), pki.CertLifetime).Cert.Leaf}
		recovered := greeting{Generation: 7, HasLease: true}
		if g.finishHandshake(c, recovered, verdict{DenialReason: "it was recovered alone"}, verdict{DenialReason: "it was lost"}, true) == nil {
			t.Fatal("handshake with a denied member succeeded")
		}
		if got := decideCondition(localMember{id: 1, generation: 1}, g.peers).kind; got != want {
			t.Errorf("with the current CA %t: condition = %d, want %d", signer == present, got, want)
		}
	}
}

func TestGreetingsAnnounceARevertUntilItIsReported(t *testing.T) {
	reverted, other := newGreeterWith(t, 0), newGreeterWith(t, 0)
	other.Identity.ID = 2
	expect := func(when string, want bool) {
		t.Helper()
		other.peers = map[mail.MemberID]peer{1: {greeting: reverted.newGreeting(), greetedAt: time.Now()}}
		if own, theirs := reverted.HasUnreportedRevert(1), other.HasUnreportedRevert(1); own != want || theirs != want {
			t.Errorf("%s: the member says %t and its peer %t, want %t", when, own, theirs, want)
		}
	}

	expect("at first", false)
	t.Chdir(t.TempDir()) // where an identity without a directory writes its marks
	reverted.Isolate, reverted.Fatal = func() {}, func(error) {}
	reverted.enterCondition(condition{kind: rolledBack})
	expect("after the revert", true)
}

func TestRevertIsReportedDespiteABrokenMark(t *testing.T) {
	for name, breakMark := range map[string]func(path string) error{
		"corrupt":                    func(path string) error { return os.WriteFile(path, []byte("7 ?"), 0o600) },
		"unreadable and undeletable": func(path string) error { return os.MkdirAll(path+"/child", 0o700) },
	} {
		t.Run(name, func(t *testing.T) {
			g := newGreeterWith(t, 0)
			if err := g.Identity.Create(t.TempDir(), nil); err != nil {
				t.Fatal(err)
			}
			if err := breakMark(g.Identity.Path(datadir.MarkUnreportedRollback)); err != nil {
				t.Fatal(err)
			}
			g = New(g.Config)

			g.ReportRevert = func(context.Context, command.Rollback) error { return context.DeadlineExceeded }
			g.commitRevertReport(t.Context())
			if !g.HasUnreportedRevert(1) {
				t.Error("the revert counts as reported after a failed commit")
			}

			var report command.Rollback
			g.ReportRevert = func(_ context.Context, r command.Rollback) error {
				report = r
				return nil
			}
			g.commitRevertReport(t.Context())
			if g.HasUnreportedRevert(1) || report.RevertID == 0 || report.From == 0 {
				t.Errorf("reported %+v; still unreported: %t", report, g.HasUnreportedRevert(1))
			}
		})
	}
}

// Without a free file descriptor, even a mark that doesn't exist is unreadable.
func TestRunningOutOfDescriptorsIsNotARevert(t *testing.T) {
	g := newGreeterWith(t, 0)
	if err := g.Identity.Create(t.TempDir(), nil); err != nil {
		t.Fatal(err)
	}
	g.ReportRevert = func(_ context.Context, r command.Rollback) error {
		t.Errorf("an intact member reported %+v", r)
		return nil
	}

	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)
	g.commitRevertReport(t.Context())
}

func TestRejectedMemberMayHaveTheNewestMail(t *testing.T) {
	denies := peer{HasLease: true, theirDenial: "its history diverged at entry 9"}
	c := decideCondition(localMember{id: 1, voters: []mail.MemberID{1, 2, 3}}, map[mail.MemberID]peer{2: denies, 3: denies})
	if !strings.Contains(c.reason, "may have the newest mail") {
		t.Errorf("got reason %q, want the warning about the newest mail", c.reason)
	}
}

// A rolled-back member can replay a configuration from before it was a voter.
func TestOwnGreetingDoesNotStandInForASilentVoter(t *testing.T) {
	g := &Greeter{Identity: &datadir.Identity{ID: 4}, missingFrom: 1}
	g.updateVoteRule([]mail.MemberID{1}, time.Now(), greeting{sender: 4})
	if len(g.votes.candidates) > 0 {
		t.Errorf("it may vote for %v, although the only voter hasn't responded", g.votes.candidates)
	}
}

// A rolled-back member's list of voters can be as outdated as its log.
func TestOutdatedVotersCannotElectALeader(t *testing.T) {
	type peers = map[mail.MemberID]peer
	member := func(id mail.MemberID, lastIndex uint64, otherVoters int) peer {
		return peer{sender: id, LastIndex: lastIndex, OtherVoters: make([]string, otherVoters), greetedAt: time.Now()}
	}
	one, two := []mail.MemberID{1}, []mail.MemberID{1, 2}
	for _, c := range []struct {
		name   string
		voters []mail.MemberID
		peers  peers
		want   []mail.MemberID
	}{
		{name: "sole voter", voters: one},
		{name: "two voters", voters: two, peers: peers{2: member(2, 9, 1)}, want: two[1:]},
		{name: "two voters and a non-voter", voters: two, peers: peers{2: member(2, 9, 1), 3: member(3, 9, 2)}, want: two[1:]},
		{name: "the other voter knows of a third", voters: two, peers: peers{2: member(2, 9, 2)}},
		{name: "an unknown member has the newest log", voters: two, peers: peers{2: member(2, 6, 1), 3: member(3, 9, 4)}},
	} {
		g := &Greeter{Identity: &datadir.Identity{ID: 1}, peers: c.peers, missingFrom: 1}
		g.updateVoteRule(c.voters, time.Time{}, member(1, 5, len(c.voters)-1).greeting)
		if !slices.Equal(g.votes.candidates, c.want) {
			t.Errorf("%s: it may vote for %v, want %v", c.name, g.votes.candidates, c.want)
		}
	}
}

func TestSoleVoterWaitsBrieflyAfterLongDowntime(t *testing.T) {
	g := newGreeterWith(t, 1, loggedTerm{term: 1, nonce: 10, entries: 1})
	alone := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(g.Identity.ID.String())}}})
	g.State.Replay(slices.Values([]*raft.Log{{Index: 3, Term: 1, Type: raft.LogConfiguration, Data: alone}}))
	synctest.Test(t, func(t *testing.T) {
		g.started = time.Now()
		mayVote := func(downFor time.Duration) bool {
			return g.startupCheckPassed([]mail.MemberID{1}, g.started, greeting{AppliedTime: mail.At(g.started.Add(-downFor))})
		}
		if !mayVote(time.Second) || mayVote(time.Hour) {
			t.Error("it must wait after a long downtime, and only then")
		}
		time.Sleep(soleVoterWait + time.Second)
		if !mayVote(time.Hour) {
			t.Error("it is still waiting")
		}
	})
}
