package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/queue"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"

	"github.com/hashicorp/raft"
)

// world simulates the members, administrators and clocks of a three-member
// cluster. It generates random commands, including nonsensical ones, and tracks
// what the state machine has promised.
type world struct {
	*machine
	rng     *rand.Rand
	subs    []mail.Submission
	ids     []mail.ID
	joined  int                   // member IDs assigned so far
	big     int                   // messages to the large group, which slow down the checks
	kept    map[mail.ID]mail.Time // finish time; zero while active, negative once correctly removed
	seen    map[mail.ID]*tables.Message
	settled map[string]string // last state seen, by message and recipient
	active  map[string]uint64 // activation numbers by database
}

func newWorld(t testing.TB, seed, format uint64) *world {
	w := &world{machine: newMachine(t), rng: rand.New(rand.NewPCG(seed, 7)), joined: 3, kept: map[mail.ID]mail.Time{}, seen: map[mail.ID]*tables.Message{}, settled: map[string]string{}, active: map[string]uint64{}}
	w.boundaryInFormat(format)
	w.must(command.KindConfigure, command.Configure{Set: map[string]string{"safety-net-hold-time": "1m", "message-expiration-timeout": "1m"}})
	group := func(name string, n int, also ...string) directory.Group {
		g := directory.Group{Address: name + "@example.test", Members: also}
		for i := range n {
			g.Members = append(g.Members, fmt.Sprintf("%s%d@example.test", name, i))
		}
		return g
	}
	w.must(command.KindDirectory, command.Directory{Groups: []directory.Group{group("small", 3, "small@example.test"), group("big", 1100, "small@example.test", "x@elsewhere.example")}})
	w.routeFarDomain()
	if seed%2 == 0 {
		w.must(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: "smtp://out:25"}}})
	}
	return w
}

// member picks a random member. It's usually one in service, but can be any
// that has ever existed.
func (w *world) member() mail.MemberID {
	id := mail.MemberID(1 + w.rng.IntN(w.joined))
	if w.chance(4) {
		return id
	}
	v := w.f.View()
	defer v.Close()
	n := 0
	for m := range v.Members() {
		if m.InService() {
			if n++; w.rng.IntN(n) == 0 {
				id = m.ID
			}
		}
	}
	return id
}

func (w *world) members() (ids []mail.MemberID) {
	for range 2 + w.rng.IntN(5) {
		ids = append(ids, w.member())
	}
	return ids
}

func (w *world) chance(n int) bool { return w.rng.IntN(n) == 0 }

func (w *world) application() string { return []string{"", "shop", "shop", "news"}[w.rng.IntN(4)] }

// routeFarDomain gives far.example a next hop.
func (w *world) routeFarDomain() {
	hop := []directory.Addr{"smtp://far:25", "smtp://out:25"}[w.rng.IntN(2)]
	w.do(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "far.example", Kind: directory.Relay, NextHop: hop}}})
}

// applications changes a policy, a suspension and a route. It then relays a message,
// reports that in an event and resubmits it, which seldom all happens by chance.
func (w *world) applications() {
	a := directory.Application{Name: "shop", Webhook: "shop", WebhookSuccesses: w.chance(2)}
	if w.chance(2) {
		a.Recipients = []string{"@far.example", "a@example.test", "small@example.test"}
	}
	w.do(command.KindDirectory, command.Directory{Applications: []directory.Application{a}})
	w.do(command.KindQueue, command.QueueChange{Key: mail.QueueApplication.Key(w.application()), Suspend: w.chance(2)})
	w.routeFarDomain()
	w.reroute()

	s, event := w.submission(), w.submission()
	s.Envelope, s.Trace.Application = mail.Envelope{ReversePath: "s@example.org", Recipients: []string{"y@far.example"}}, "shop"
	event.Envelope = mail.Envelope{Recipients: []string{"s@example.org"}, Webhook: "shop", IsUpdate: w.chance(2)}
	r := mail.AttemptResult{ID: w.do(command.KindAccept, command.Accept{Submission: s}).ID}
	if event.Envelope.IsUpdate {
		r.Outcomes, r.StatusDSN = []mail.Outcome{{Result: mail.Relayed}}, &event
		r.Notified = []mail.DSNEvent{{Event: mail.NotifySuccess}}
	} else {
		r.Outcomes, r.Bounce = []mail.Outcome{{Result: mail.Failed}}, &event
	}
	w.do(command.KindReport, command.Report{Member: s.Primary, Reports: []mail.AttemptResult{r}})
	w.request(command.RequestAdd{Relay: tables.RelayFilter{Relayed: true}, Start: w.now, Bounced: r.Bounce != nil})
}

func (w *world) id() mail.ID {
	if len(w.ids) == 0 || w.chance(50) {
		return mail.NewID(w.now, w.rng.Uint64N(50), 0)
	}
	return w.ids[len(w.ids)-1-w.rng.IntN(min(len(w.ids), 20))]
}

func (w *world) submission() mail.Submission {
	if len(w.subs) > 0 && w.chance(8) {
		return w.subs[w.rng.IntN(len(w.subs))]
	}
	s := w.machine.submission(0, w.member(), w.members()...)
	s.Holders = append(s.Holders, s.Primary)
	s.Content.ID = mail.ContentID{}
	copy(s.Content.ID[:], fmt.Sprintf("content %d", len(w.subs)))
	s.Content.ID[15] = byte(len(w.subs))
	s.Content.NotAfter = w.now.Add(time.Duration(w.rng.IntN(900)-30) * time.Second)
	s.Envelope.Recipients = nil
	for range min(w.rng.IntN(30), 3) {
		to := []string{"a@example.test", "b@example.test", "small@example.test", "x@elsewhere.example", "y@far.example", "no address"}
		s.Envelope.Recipients = append(s.Envelope.Recipients, to[w.rng.IntN(len(to))])
	}
	if w.big < 2 && w.chance(25) {
		w.big++
		s.Envelope.Recipients = append(s.Envelope.Recipients, "big@example.test")
	}
	if w.chance(8) {
		s.Envelope.ReversePath = ""
	}
	for range w.rng.IntN(len(s.Envelope.Recipients) + 2) {
		s.Envelope.DSNParams = append(s.Envelope.DSNParams, mail.DSNParams{Notify: mail.Notify(w.rng.IntN(16)), ORCPT: "rfc822;x"})
	}
	s.Envelope.Relay, s.Trace.Application = w.chance(2), w.application()
	s.Fields.MessageID = []string{"", "<1@x>", "<2@x>"}[w.rng.IntN(3)]
	w.subs = append(w.subs, s)
	return s
}

func (w *world) report() command.Report {
	r := command.Report{Member: w.member()}
	for range 1 + w.rng.IntN(3) {
		one := mail.AttemptResult{ID: w.id()}
		n := 3
		if m := w.row(one.ID); m != nil {
			n = len(m.Recipients) + 1
			if !w.chance(5) {
				r.Member = m.Primary
			}
		}
		result := mail.Result(w.rng.IntN(7))
		if !w.chance(3) {
			result = mail.Delivered
		}
		for i := range n {
			if i >= 4 || !w.chance(4) {
				one.Outcomes = append(one.Outcomes, mail.Outcome{Recipient: i - w.rng.IntN(2)*w.rng.IntN(2), Result: result,
					Activation: uint64(w.rng.IntN(8)), Next: w.now.Add(time.Duration(w.rng.IntN(100)-10) * time.Second), NotifiesSender: w.chance(4),
					RejectsAddress: w.chance(4)})
			}
		}
		if w.chance(4) {
			one.Fault = &mail.Fault{Count: 1 + w.rng.IntN(2), Text: "internal error"}
		}
		if w.chance(2) {
			s := w.submission()
			s.Primary = r.Member
			if !w.chance(4) {
				s.Envelope.ReversePath = ""
			}
			if w.chance(3) {
				s.Envelope.Webhook = "shop"
			}
			one.Bounce = &s
		}
		if w.chance(3) {
			one.Notified = w.dsnEvents(one.ID)
		}
		if w.chance(3) {
			s := w.submission()
			s.Primary, s.Envelope.ReversePath = r.Member, ""
			if w.chance(2) {
				s.Envelope.Webhook, s.Envelope.IsUpdate = "shop", true
			}
			one.StatusDSN = &s
		}
		r.Reports = append(r.Reports, one)
	}
	return r
}

// dsnEvents picks events to report in a DSN. Most of them are actually due.
func (w *world) dsnEvents(id mail.ID) (told []mail.DSNEvent) {
	m := w.row(id)
	if m == nil {
		return nil
	}
	for i := range m.Recipients {
		if owes := m.Recipients[i].PendingDSNs; owes != 0 || w.chance(9) {
			told = append(told, mail.DSNEvent{Recipient: i, Event: owes})
		}
	}
	for _, i := range m.PendingExpansionDSNs {
		told = append(told, mail.DSNEvent{Recipient: i})
	}
	return told
}

// step applies one command or advances the clock.
func (w *world) step() {
	w.now = w.now.Add(time.Duration(w.rng.IntN(1500)) * time.Millisecond)
	if w.chance(6) {
		w.requests()
		return
	}
	if w.chance(50) {
		w.applications()
		return
	}
	rows := w.rng.IntN(5) - 1
	change := command.MemberChange{Member: w.member(), Rows: rows}
	switch n := w.rng.IntN(100); {
	case n < 25:
		a := w.do(command.KindAccept, command.Accept{Submission: w.submission()})
		if !a.ID.IsZero() {
			w.promise(a.ID)
		}
	case n < 27:
		w.do(command.KindWithdraw, command.Withdraw{Content: w.submission().Content.ID})
	case n < 48:
		w.do(command.KindReport, w.report())
	case n < 54:
		w.do(command.KindDiscard, command.Discard{Member: w.member(), IDs: []mail.ID{w.id(), w.id(), w.id()}})
	case n < 60:
		w.do(command.KindExpire, command.Limit{Rows: rows * 20})
	case n < 61:
		w.do(command.KindMemberDown, change)
	case n < 72:
		w.do(command.KindMemberUp, change)
	case n < 79:
		w.do(command.KindTakeover, change)
	case n < 84:
		w.do(command.KindProtect, command.Limit{Rows: rows})
	case n < 88:
		w.expandSome()
	case n < 93:
		c := command.MessageChange{Op: []ops.Op{"retry", "suspend", "resume", "resume", "delete", "bounce", "redirect", "redirect"}[w.rng.IntN(8)], IDs: []mail.ID{w.id()}}
		if w.chance(2) {
			c.Database = []string{"DB1", "DB2"}[w.rng.IntN(2)]
		} else {
			c.To = []string{"a@example.test", "small@example.test", "x@elsewhere.example", "heir@example.test"}[w.rng.IntN(4)]
		}
		if w.chance(3) {
			c.Recipients = []string{"a@example.test", "b@example.test"}
		}
		w.do(command.KindMessage, c)
	case n < 96:
		w.do(command.KindTick, command.Tick{Complete: []command.Complete{{Member: w.member(), Index: uint64(len(w.log)) - w.rng.Uint64N(4)}}})
	default:
		w.rare()
	}
}

// requests creates, changes or, most often, advances a resubmit request.
func (w *world) requests() {
	pick := func(texts ...string) string { return texts[w.rng.IntN(len(texts))] }
	number := uint64(1 + w.rng.IntN(8))
	v := w.f.View()
	open := 0
	for r := range v.OpenRequests() {
		if open++; w.rng.IntN(open) == 0 && !w.chance(9) {
			number = r.ID
		}
	}
	v.Close()
	switch n := w.rng.IntN(24); {
	case n < 4 && open < 12:
		c := command.RequestAdd{Database: pick("DB1", "DB1", "db2", ""),
			Recipients: strings.Fields(pick("", "", "", "a@example.test", "small1@example.test a@example.test")),
			Sender:     pick("", "", "<>", "s@example.org"),
			MessageID:  pick("", "", "", "<1@x>"),
			ResubmitTo: pick("", "", "", "", "heir@example.test", "x@elsewhere.example"), AllowDuplicates: w.chance(3), Bounced: w.chance(4)}
		if c.AllowDuplicates && c.Database == "" {
			c = command.RequestAdd{Unrestored: number}
		}
		if w.chance(3) {
			hop := directory.Addr(pick("", "", "smtp://far:25"))
			relay := tables.RelayFilter{Relayed: true, NextHop: hop, Application: pick("", "", "shop")}
			c = command.RequestAdd{Relay: relay, Start: begin, AllowDuplicates: w.chance(3), Bounced: w.chance(3)}
		}
		if w.chance(6) {
			c.IDs = []mail.ID{w.id(), w.id(), w.id()}
		}
		if w.chance(2) {
			c.Start = w.now.Add(-time.Duration(w.rng.IntN(120)) * time.Second)
		}
		if w.chance(4) {
			c.End = w.now.Add(-time.Duration(w.rng.IntN(60)-5) * time.Second)
		}
		if m, ok := w.memberRow(w.member()); ok && w.chance(5) {
			c.Unresponsive = m.Name
		}
		w.request(c)
	case n < 6:
		w.do(command.KindRequestChange, command.RequestChange{Op: ops.Op(pick("suspend", "resume", "resume", "cancel", "burn")), Request: number,
			ByBackPressure: w.chance(2), Dismiss: len(w.log)%2 == 0})
	case n < 7:
		c := command.Configure{Set: map[string]string{"shadow-resubmit-recipients": pick("original", "resolved"), "unresponsive-primary-timeout": pick("1s", "20s")}}
		w.do(command.KindConfigure, command.Recorded{Command: c, Record: command.Record{Nonce: w.rng.Uint64N(5), By: pick("ann", ""), Changes: []tables.BoundaryEvent{{Object: "parameter", Name: "x"}}}})
	case n < 8:
		w.databases()
	case n < 9:
		w.do(command.KindDirectory, command.Directory{Mailboxes: []directory.Mailbox{{Address: pick("a@example.test", "small1@example.test"), Database: pick("DB1", "DB2")}}})
		w.reroute()
		w.recordRecipients()
	case n < 11: // reassign the mail of a lost member
		v := w.f.View()
		members := slices.Collect(v.Members())
		v.Close()
		for _, m := range members {
			for range 3 {
				if m.IsRetired() {
					w.do(command.KindMemberDown, command.MemberChange{Member: m.ID})
					w.do(command.KindTakeover, command.MemberChange{Member: m.ID, Rows: 200})
				}
			}
		}
	default:
		w.do(command.KindAdvance, command.Advance{Request: number, Rows: w.rng.IntN(40) - 1})
	}
}

// reroute reroutes some recent messages and checks that none of them still
// needs rerouting.
func (w *world) reroute() {
	ids := []mail.ID{w.id(), w.id(), w.id()}
	w.do(command.KindReroute, command.Reroute{IDs: ids})
	v := w.f.View()
	defer v.Close()
	for _, id := range ids {
		m, _ := v.Message(id)
		for i := range m.Recipients {
			if queue.NeedsReroute(v.Tables, m, i) {
				w.t.Fatalf("entry %d: %s still needs rerouting after Reroute", len(w.log), id)
			}
		}
	}
}

// request creates a resubmit request. It sometimes also runs the request to
// completion and compares the result with a dry run.
func (w *world) request(c command.RequestAdd) {
	v, planned := w.f.View(), c
	if !v.Settings().Boundary.UsesFormat(2) {
		planned.Relay = tables.RelayFilter{} // the request ignores it
	}
	p, refusal := safetynet.PlanRequest(v.Tables, planned, w.now, func() bool { return false })
	v.Close()
	a := w.do(command.KindRequestAdd, c)
	if (a.Rejected == nil) != (refusal == nil) {
		w.t.Fatalf("entry %d: the dry run returned %v, but the request returned %v", len(w.log), refusal, a.Rejected)
	}
	if a.Rejected != nil || w.chance(2) {
		return
	}
	id, _ := strconv.ParseUint(a.Text, 10, 64)
	for n := 0; w.do(command.KindAdvance, w.lookAhead(id, 1+w.rng.IntN(100))).More; n++ {
		if n > 1000 {
			w.t.Fatalf("entry %d: request %d never finished", len(w.log), id)
		}
	}
	v = w.f.View()
	defer v.Close()
	got := planOf(v.Tables, id)
	if got.Request.Expanding > 0 || slices.ContainsFunc(got.Shadows, func(s tables.Request) bool { return s.Expanding > 0 }) {
		return
	}
	if g, want := summary(got), summary(p); g != want {
		w.t.Fatalf("entry %d: request %d: planned\n%s but sent\n%s", len(w.log), id, want, g)
	}
}

// planOf expresses an existing request as a Plan.
func planOf(t tables.Tables, id uint64) (p safetynet.Plan) {
	p.Request, _ = t.Request(id)
	for _, c := range p.Request.Children {
		s, _ := t.Request(c)
		p.Shadows = append(p.Shadows, s)
	}
	return p
}

// summary returns the parts of a plan that must match the real request. It
// leaves out the message count, because a batch can end partway through a
// message.
func summary(p safetynet.Plan) (out string) {
	for _, r := range append([]tables.Request{p.Request}, p.Shadows...) {
		r.Counts.Messages, r.Counts.Bytes, r.Counts.Delivered, r.Counts.Failed, r.Counts.Duplicates = 0, 0, 0, 0, 0
		r.Counts.Awaited = 0
		slices.SortFunc(r.ServedBy, func(a, b tables.RequestServer) int { return cmp.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		out += fmt.Sprintf("%s of %d: %+v %v %v by %v, %v to %v\n", r.Database, r.OnBehalfOf, r.Counts, r.Waiting, r.Gaps, r.ServedBy, r.First, r.Last)
	}
	return out
}

// expandSome continues expanding a message's recipients.
func (w *world) expandSome() {
	v := w.f.View()
	id := w.id()
	for x := range v.Expanding() {
		id = x
	}
	v.Close()
	w.do(command.KindExpand, command.Expand{ID: id})
}

func (w *world) rare() {
	onOff := []string{"true", "false", ""}
	switch w.rng.IntN(12) {
	case 7, 8, 9, 10, 11:
		w.membership()
	case 0:
		w.do(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": onOff[w.rng.IntN(3)],
			"reject-message-on-shadow-failure": onOff[w.rng.IntN(3)], "min-voters": "1", "commit-timeout": "9s"}})
	case 1:
		w.settleVoters()
	case 2:
		w.do(command.KindDirectory, command.Directory{Groups: []directory.Group{{Address: "big@example.test", Members: []string{strings.Repeat("a", w.rng.IntN(9)+1) + "@example.test"}}}})
	case 3:
		w.databases()
	case 4:
		w.do(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: w.chance(2)})
	case 5:
		if d := time.Duration(w.rng.IntN(3)) * 20 * time.Minute; w.chance(3) {
			w.silent(d)
		} else {
			w.now = w.now.Add(d)
		}
		w.do(command.KindTick, command.Tick{})
	case 6:
		w.do(command.KindMark, command.Mark{})
		w.do(command.KindConfigure, command.Configure{Set: map[string]string{"delay-notification-timeout": []string{"1m", ""}[w.rng.IntN(2)]}})
		w.do(command.KindDelays, command.Delays{IDs: []mail.ID{w.id(), w.id(), w.id(), w.id()}})
	}
}

// databases changes databases and reports on their copies.
func (w *world) databases() {
	c := tables.Copy{Name: []string{"a", "b", "c"}[w.rng.IntN(3)], Addr: []directory.Addr{"maildir:/x", "maildir:/c"}[w.rng.IntN(2)]}
	if w.chance(2) {
		c.DataThrough = w.now.Add(-time.Duration(w.rng.IntN(300)) * time.Second)
	}
	name := []string{"DB1", "DB2"}[w.rng.IntN(2)]
	for range 3 {
		changes := []ops.Op{"put", "put", "put", "put", "remove", "report", "suspend-activation", "resume-activation"}
		change := command.DatabaseChange{Op: changes[w.rng.IntN(len(changes))], Name: name, Copies: []tables.Copy{c}}
		if c.DataThrough != 0 && c.Name != "a" {
			change.Exceptions = &tables.Exceptions{Count: 1, Earliest: c.DataThrough.Add(-time.Minute)}
			change.Healthy = tables.NewNameSet("a@example.test")
			change.HealthyDigest = change.Healthy.Digest()
		}
		w.do(command.KindDatabase, change)
		if w.chance(8) {
			w.do(command.KindDatabase, command.DatabaseChange{Op: "put", Name: name, RemoveCopies: []string{c.Name}})
		}
		w.do(command.KindHealth, command.Health{Term: w.term - w.rng.Uint64N(5)/4, Copies: []command.CopyHealth{{Database: name, Copy: c.Name, Addr: c.Addr, Healthy: w.chance(2)},
			{Database: "db1", Copy: "a", Addr: "maildir:/x", Healthy: w.chance(2)}}})
		w.do(command.KindServer, command.ServerReport{Database: name, Copy: c.Name, Report: tables.ServerReport{Users: tables.UsersServed}})
	}
	v := w.f.View()
	d, _ := v.Database(name)
	v.Close()
	for _, auto := range []bool{true, false} {
		w.do(command.KindActivate, command.Activate{Database: name, Copy: c.Name, From: d.Active, Activation: d.Activation - w.rng.Uint64N(5)/4, Auto: auto, Term: w.term,
			DataThrough: mail.Time(w.rng.Int64N(3) / 2 * int64(w.now.Add(-time.Minute)))})
	}
}

// membership replaces, drains and removes members, and changes the voters.
func (w *world) membership() {
	n := w.rng.IntN(10)
	if n == 2 && w.settleVoters() <= 3 {
		n = 0 // otherwise there would soon be no members left
	}
	switch n {
	case 0, 1:
		name := ""
		if m, ok := w.memberRow(w.member()); ok {
			name = m.Name
		}
		if w.chance(3) {
			name = ""
		}
		w.do(command.KindToken, command.TokenAdd{Hash: [32]byte{9}, Role: "member", Until: w.now.Add(time.Hour), Uses: 1, Replace: name,
			Shard: tables.Shard(w.rng.IntN(2)), Witness: w.chance(5)})
		if name == "" {
			name = fmt.Sprint("n", w.joined)
		}
		if a := w.changeMembers(command.KindMemberAdd, command.MemberAdd{Member: tables.Member{ID: mail.MemberID(w.joined + 1), Name: name}, Token: [32]byte{9}}); a.Rejected == nil {
			w.joined++
			w.do(command.KindMemberUp, command.MemberChange{Member: mail.MemberID(w.joined), Addr: "a"})
			w.do(command.KindTick, command.Tick{Complete: []command.Complete{{Member: mail.MemberID(w.joined), Index: uint64(len(w.log))}}})
		}
		w.settleVoters()
	case 2:
		w.changeMembers(command.KindMemberRemove, command.MemberRemove{Member: w.member(), SkipDrain: w.chance(2), Linger: w.chance(2)})
	case 3:
		w.do(command.KindDrain, command.Drain{Member: mail.MemberID(1 + w.rng.IntN(w.joined)), Undrain: !w.chance(4),
			Linger: w.chance(2), EndsLinger: w.chance(8)})
	case 4:
		m, _ := w.memberRow(w.member())
		w.do(command.KindHandOver, command.HandOver{Member: m.ID, IDs: []mail.ID{w.id(), w.id()}, Number: m.HandOverNumber - w.rng.Uint64N(5)/4})
	case 5, 6, 7:
		w.settleVoters()
	case 8:
		c := command.ContentLost{IDs: []mail.ID{w.id(), w.id()}}
		if w.chance(2) {
			c.FoundOn = w.member()
		}
		w.do(command.KindContentLost, c)
	case 9:
		w.generation()
	}
}

// changeMembers applies a membership change, and checks that it doesn't cost a
// working cluster its quorum. Few changes coincide with a failure by chance, so
// it also previews the change after the failure of each voter.
func (w *world) changeMembers(kind command.Kind, body any) command.Result {
	logAt := func(offset int, kind command.Kind, body any) *raft.Log {
		entry, err := command.Encode(kind, body)
		if err != nil {
			w.t.Fatal(err)
		}
		command.SetTimestamp(entry, w.now)
		return &raft.Log{Index: uint64(len(w.log) + offset), Term: w.term, Type: raft.LogCommand, Data: entry}
	}
	hasQuorumAfter := func(logs ...*raft.Log) bool {
		t, release := w.f.Preview(slices.Values(logs))
		defer release()
		s := t.Settings()
		votes := func(m tables.Member) bool { return s.IsVoter(m.ID) && m.Up && !m.IsRetired() }
		return tables.Count(s.Members, votes) > len(s.Boundary.Voters)/2
	}

	const nobody = 0
	for _, failed := range append([]mail.MemberID{nobody}, w.f.Settings().Boundary.Voters...) {
		failure := logAt(1, command.KindMemberDown, command.MemberChange{Member: failed, Term: w.term})
		if hasQuorumAfter(failure) && !hasQuorumAfter(failure, logAt(2, kind, body)) {
			w.t.Fatalf("entry %d: %T loses quorum if member %v is down", len(w.log), body, failed)
		}
	}
	return w.do(kind, body)
}

// generation tries to recover or restore the cluster and to rotate its CA.
func (w *world) generation() {
	if w.chance(3) {
		self := w.member()
		if m, ok := w.memberRow(self); ok && !m.IsRetired() {
			w.voters([]mail.MemberID{self}, nil)
		}
		w.do(command.KindRecover, command.Recover{Survivor: self, Generation: uint64(1 + w.rng.IntN(4))})
		w.do(command.KindMemberUp, command.MemberChange{Member: self, Addr: "a"})
	}
	if w.chance(8) { // a restored cluster's first member must be new
		w.joined++
		self := mail.MemberID(w.joined)
		w.voters([]mail.MemberID{self}, nil)
		w.do(command.KindRestore, command.Refound{Boundary: fmt.Sprint("b", w.joined), First: tables.Member{ID: self, Name: fmt.Sprint("m", w.joined)}})
		w.do(command.KindMemberUp, command.MemberChange{Member: self, Addr: "a"})
		if w.chance(2) {
			w.do(command.KindQueue, command.QueueChange{})
		}
	}
	w.do(command.KindMemberCert, command.MemberCert{Member: w.member(), SigningCA: []string{"", "old", "new"}[w.rng.IntN(3)], TrustedCA: []string{"", "old", "new"}[w.rng.IntN(3)]})
	serials := []string{"", "1", "2", "3"}
	w.do(command.KindToken, command.TokenAdd{Hash: [32]byte{7}, Role: "reader", Until: begin.Add(24 * time.Hour * 365), Uses: 2})
	w.do(command.KindPeer, command.PeerChange{Op: []ops.Op{ops.Join, ops.Renew, ops.Renew, ops.Remove}[w.rng.IntN(4)], Name: []string{"fe1", "FE1", "fe2", ""}[w.rng.IntN(4)],
		Serial: serials[w.rng.IntN(4)], PreviousSerial: serials[w.rng.IntN(4)], Token: [32]byte{byte(6 + w.rng.IntN(2))}})
	w.do(command.KindCA, command.CAChange{Op: []ops.Op{ops.Rotate, ops.Use, ops.Finish}[w.rng.IntN(3)],
		Pin: []string{"old", "new"}[w.rng.IntN(2)],
		CA:  []byte{1}, CAKey: []byte{2}, SkipWait: w.chance(2), Secrets: map[string][]byte{"": {3}}})
}

func (w *world) memberRow(id mail.MemberID) (tables.Member, bool) {
	v := w.f.View()
	defer v.Close()
	return v.Member(id)
}

// settleVoters writes a Raft configuration with the current members and returns
// the number of voters.
func (w *world) settleVoters() int {
	v := w.f.View()
	var voters, learners []mail.MemberID
	for m := range v.Members() {
		switch {
		case m.IsRetired():
		case w.chance(10):
			learners = append(learners, m.ID)
		default:
			voters = append(voters, m.ID)
		}
	}
	v.Close()
	if len(voters) > 0 {
		w.voters(voters, learners)
	}
	return len(voters)
}

func (w *world) promise(id mail.ID) {
	if _, ok := w.kept[id]; !ok {
		w.kept[id] = 0
		w.ids = append(w.ids, id)
	}
}

// checkPromises fails the test if a message was removed before its hold time
// ended, a finished message became active again, or a delivered recipient
// changed state.
func (w *world) checkPromises() {
	w.t.Helper()
	v := w.f.View()
	defer v.Close()
	messages := w.messages(v.Tables)
	for _, id := range slices.SortedFunc(maps.Keys(messages), func(a, b mail.ID) int { return bytes.Compare(a[:], b[:]) }) {
		m := messages[id]
		if w.seen[id] == m {
			continue // unchanged
		}
		w.checkRecipients(w.seen[id], m)
		w.seen[id] = m
		w.promise(m.ID)
		for i := range m.Recipients {
			k, now := fmt.Sprint(m.ID, i), m.Recipients[i].State.String()
			switch was := w.settled[k]; was {
			case "", "pending", "failed", "expired", "deleted", "resubmit-failed", "redirected", now: // only delivered is final
			default:
				w.t.Fatalf("entry %d: %s recipient %d changed from %s to %s", len(w.log), m.ID, i, was, now)
			}
			if was := w.settled[k]; was != "" && was != "pending" && now == "pending" {
				w.t.Fatalf("entry %d: %s recipient %d is pending again", len(w.log), m.ID, i)
			}
			w.settled[k] = now
		}
	}
	for _, name := range []string{"DB1", "DB2"} {
		activation, _ := v.LastActivation(name)
		if activation < w.active[name] {
			w.t.Fatalf("entry %d: activation number %d of %s was reused", len(w.log), activation, name)
		}
		w.active[name] = activation
	}
	for id, finished := range w.kept {
		m, ok := messages[id]
		switch {
		case ok && !m.Active():
			w.kept[id] = m.Finished
		case ok && finished > 0:
			w.t.Fatalf("entry %d: %s is active again", len(w.log), id)
		case finished < 0:
		case !ok && (finished == 0 || v.Tables.Applied().Time < finished.Add(time.Minute)):
			w.t.Fatalf("entry %d: %s was removed too early (finished at %v)", len(w.log), id, finished)
		case !ok: // a submission result may still refer to it
			w.kept[id] = -1
		}
	}
}

// checkRecipients fails the test if a change to m dropped a recipient, or failed
// one without recording why. That record is all there is when no bounce is sent.
// old is nil for a new message.
func (w *world) checkRecipients(old, m *tables.Message) {
	w.t.Helper()
	if old != nil && len(m.Recipients) < len(old.Recipients) {
		w.t.Fatalf("entry %d: %s has lost recipients", len(w.log), m.ID)
	}
	for i, r := range m.Recipients {
		switch r.State {
		case tables.Pending:
			if !m.Active() {
				w.t.Fatalf("entry %d: %s finished without recipient %d", len(w.log), m.ID, i)
			}
		case tables.Failed, tables.Expired, tables.ResubmitFailed:
			if r.Reply == nil || r.Done == 0 {
				w.t.Fatalf("entry %d: %s has no record of the failure of %+v", len(w.log), m.ID, r)
			}
		}
	}
}

func TestRandomCommands(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	const steps = 1000
	for _, c := range []struct{ seed, firstFormat, lastFormat uint64 }{
		{seed: 1, firstFormat: Format, lastFormat: Format},
		{seed: 4, firstFormat: 1, lastFormat: Format},
		{seed: 7, firstFormat: 1, lastFormat: 1},
	} {
		t.Run(fmt.Sprint(c.seed), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, c.seed, c.firstFormat)
			for n := range steps {
				if n == steps/2 && c.lastFormat != c.firstFormat {
					w.must(command.KindUseFormat, command.UseFormat{Format: c.lastFormat})
				}
				w.step()
				w.checkPromises()
				w.checkTransitions()
				if n%4 == 0 { // the checks read everything, and corruption persists until the next one
					w.check()
				}
				if w.chance(200) {
					want := w.hash()
					lost := rand.New(rand.NewPCG(w.rng.Uint64(), 0)) // a separate generator, since its use depends on what was synced
					if w.replay(w.log[w.crash(lost):], 9, lost); w.hash() != want {
						t.Fatal("state differs after a crash")
					}
				}
			}
			if got := w.f.Settings().Boundary.Format; got != c.lastFormat {
				t.Errorf("the cluster ended in format %d, want %d", got, c.lastFormat)
			}
			if len(w.ids) < 25 {
				t.Errorf("only %d messages were created; the commands cover too few cases", len(w.ids))
			}
			var events, resent int
			for _, m := range w.seen {
				switch {
				case m.IsEvent():
					events++
				case m.Request != 0 && slices.ContainsFunc(m.Recipients, func(r tables.Recipient) bool { return r.NextHop != "" }):
					resent++
				}
			}
			if want := c.lastFormat > 1; (events > 0) != want || (resent > 0) != want {
				t.Errorf("format %d had %d events and %d resubmissions of relayed mail", c.lastFormat, events, resent)
			}
			w.check()
			(&script{machine: w.machine}).checkReplay()
		})
	}
}
