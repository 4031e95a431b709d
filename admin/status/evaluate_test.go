package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

func TestHealthEvaluation(t *testing.T) {
	b := admintest.New(t)
	for _, tt := range []struct {
		name string
		do   func()
		want string
	}{
		{"at first", func() {}, "healthy"},
		{"a check fails", func() { b.Checks[1] = api.Check{Name: "disk", Reason: "1 GiB free, below the floor"} }, "degraded"},
		{"it passes again", func() { b.Checks[1] = api.Check{Name: "disk", OK: true} }, "healthy"},
		{"certificate near its end", func() { b.Member.CertNotAfter = b.Now.Add(time.Hour) }, "degraded"},
		{"renewed", func() { b.Member.CertNotAfter = b.Now.Add(1000 * time.Hour) }, "healthy"},
		{"SMTP certificate near its end", func() {
			b.Member.SMTPCerts = []api.Certificate{{File: "mx.pem", NotBefore: b.Now.Add(-89 * 24 * time.Hour), NotAfter: b.Now.Add(24 * time.Hour)}}
		}, "degraded"},
		{"one that was just issued", func() {
			b.Member.SMTPCerts = []api.Certificate{{File: "mx.pem", NotBefore: b.Now.Add(time.Second), NotAfter: b.Now.Add(1000 * time.Hour)}}
		}, "healthy"},
		{"one that is not valid yet", func() { b.Member.SMTPCerts[0].NotBefore = b.Now.Add(time.Hour) }, "degraded"},
		{"a short one", func() {
			b.Member.SMTPCerts = []api.Certificate{{File: "mx.pem", NotBefore: b.Now.Add(-24 * time.Hour), NotAfter: b.Now.Add(5 * 24 * time.Hour)}}
		}, "healthy"},
		{"the CA near its end", func() { b.CAExpires = b.Now.Add(364 * 24 * time.Hour) }, "degraded"},
		{"far from it", func() { b.CAExpires = b.Now.Add(366 * 24 * time.Hour) }, "healthy"},
		{"a database takes no mail", func() {
			b.Member.Unusable = []api.UnusableDestination{{Name: "DB1", Queue: "db/DB1", Since: b.Now.Add(-maxUnusable)}}
		}, "critical"},
		{"a next hop takes no mail", func() { b.Member.Unusable[0].Queue = "relay/mx:example.org" }, "degraded"},
		{"not for long", func() { b.Member.Unusable[0].Since++ }, "healthy"},
		{"a milter is reachable, but defers every message", func() {
			b.Member.Milters = []api.Milter{{Name: "spam", DefaultAction: "tempfail", Unreachable: true}}
		}, "degraded"},
		{"it gives a verdict", func() { b.Member.Milters[0].Unreachable = false }, "healthy"},
		{"redundancy off", func() {
			b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": "false"}})
		}, "degraded"},
		{"and on", func() {
			b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": ""}})
		}, "healthy"},
		{"clocks apart", func() { b.LeaderView.TimeTrusted = false }, "critical"},
		{"agreeing", func() { b.LeaderView.TimeTrusted = true }, "healthy"},
		{"one clock is off", func() { b.LeaderView.Progress[1].ClockOffset = 72 * 3600 * 1000 }, "degraded"},
		{"and put right", func() { b.LeaderView.Progress[1].ClockOffset = 10 }, "healthy"},
		{"all clocks were ahead", func() { b.LeaderView.TimeAhead = 3600 * 1000 }, "degraded"},
		{"and time has caught up", func() { b.LeaderView.TimeAhead = 0 }, "healthy"},
		{"the leader is silent", func() { b.LeaderView.Progress, b.LeaderView.TimeTrusted = nil, false }, "degraded"},
		{"one member down", func() { b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1}) }, "degraded"},
		{"two members down", func() { b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M2, Term: 1}) }, "critical"},
		{"no leader", func() { b.Member.Leader = 0 }, "critical"},
	} {
		tt.do()
		if st := currentStatus(t, b); st.Health != tt.want || (len(st.Reasons) == 0) != (tt.want == "healthy") {
			t.Errorf("%s: %s %q", tt.name, st.Health, st.Reasons)
		}
	}
}

func TestAnswers(t *testing.T) {
	full := api.Check{Name: "disk", Reason: "1 GiB free", Command: "df -h /data"}
	refuses := api.MemberReport{Refusal: &api.Check{Name: api.CheckDisk, Reason: "1 GiB free"}}
	reports := func(m1, m2, m3 api.MemberReport) map[mail.MemberID]api.MemberReport {
		return map[mail.MemberID]api.MemberReport{admintest.M1: m1, admintest.M2: m2, admintest.M3: m3}
	}
	ready := api.MemberReport{}
	for _, tt := range []struct {
		name      string
		do        func(*admintest.Boundary)
		health    string
		accepted  string
		delivered string
		protected string
	}{
		{"healthy", func(*admintest.Boundary) {}, "healthy", "Yes", "Yes", "Yes"},
		{"this member refuses mail", func(b *admintest.Boundary) { b.Checks[1] = full }, "degraded", "Yes, but not on m1", "Yes", "Yes"},
		{"another member refuses mail", func(b *admintest.Boundary) { b.Reported = reports(ready, refuses, ready) }, "degraded", "Yes, but not on m2", "Yes", "Yes"},
		{"all members refuse mail", func(b *admintest.Boundary) {
			b.Checks[1] = full
			b.Reported = reports(refuses, refuses, refuses)
		}, "critical", "No", "Yes", "Yes"},
		{"all members have a closed listener", func(b *admintest.Boundary) {
			closed := api.MemberReport{Refusal: &api.Check{Reason: "SMTP listener :25 is closed"}}
			b.Reported = reports(closed, closed, closed)
		}, "critical", "No", "Yes", "Yes"},
		{"the leader has failed, but is not known to be down", func(b *admintest.Boundary) {
			b.Member.Leader, b.LeaderView.Progress, b.Checks[0] = admintest.M2, nil, api.Check{Name: "quorum", Reason: "no lease"}
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 8_000}
		}, "critical", "Not on m1", "Yes", "Yes, but"},
		{"the leader has failed, and another member reports it", func(b *admintest.Boundary) {
			noQuorum := api.MemberReport{Refusal: &api.Check{Name: api.CheckQuorum, Reason: "no lease"}}
			b.Reported = map[mail.MemberID]api.MemberReport{admintest.M1: noQuorum, admintest.M3: noQuorum}
		}, "critical", "No", "Yes", "Yes"},
		{"one database is dead, and the other one is suspended", func(b *admintest.Boundary) {
			b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://mbx2.test:24"}}})
			b.SetHealth("DB1", "a", true)
			b.SetHealth("DB2", "a", false)
			b.Must(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
		}, "critical", "Yes", "No", "Yes"},
		{"a member is silent", func(b *admintest.Boundary) {
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 75_000}
		}, "degraded", "Yes", "Yes", "Yes, but"},
		{"two members are silent, and there is no leader", func(b *admintest.Boundary) {
			b.Member.Leader, b.Member.StateAge = 0, 80_000
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000, admintest.M3: 75_000}
		}, "critical", "Not on m1", "Not on m1", "Yes, but"},
		{"the others have a leader that cannot connect to this member", func(b *admintest.Boundary) {
			b.Member.Leader = 0
			leader := api.MemberStatus{ID: admintest.M2, Name: "m2", Leader: admintest.M2, LeaseLeft: 8_000}
			b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {MemberStatus: leader}}
		}, "critical", "Yes, but not on m1", "Yes, but not on m1", "Yes"},
		{"a message is overdue", func(b *admintest.Boundary) {
			b.Accept(1, "ann@client.test", 1000, "bob@example.test")
			b.Pass(maxOverdue)
		}, "critical", "Yes", "No", "Yes"},
		{"a stranger takes no mail", func(b *admintest.Boundary) {
			b.Member.Unusable = []api.UnusableDestination{{Name: "mx:example.org", Queue: "relay/mx:example.org"}}
		}, "degraded", "Yes", "Yes", "Yes"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.New(t)
			tt.do(b)
			st := currentStatus(t, b)
			if st.Health != tt.health {
				t.Errorf("health %s, want %s: %q", st.Health, tt.health, st.Reasons)
			}
			for i, want := range []string{tt.accepted, tt.delivered, tt.protected} {
				if a := st.Answers.List()[i]; a.Short != want {
					t.Errorf("%s: %q, want %q", a.Name, a.Short, want)
				}
			}
		})
	}
}

func TestUnresponsiveMemberIsReported(t *testing.T) {
	b := admintest.New(t)
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 75_000}
	st := currentStatus(t, b)
	if !slices.Contains(st.Reasons, "m3: no response for 1m15s") {
		t.Errorf("reasons: %q", st.Reasons)
	}
	if st.Boundary.VotersUp != 2 || st.Boundary.Tolerance != 0 {
		t.Errorf("got %d voters up and tolerance %d", st.Boundary.VotersUp, st.Boundary.Tolerance)
	}
}

func TestNoticesAboutMembersAreReported(t *testing.T) {
	b := admintest.New(t)
	b.Member.Notices = []api.Notice{{Member: admintest.M3, Name: "m3", Text: "will not vote until it has caught up"}}
	st := currentStatus(t, b)
	if st.Health != "degraded" || !slices.Contains(st.Reasons, "m3: will not vote until it has caught up") {
		t.Errorf("%s, reasons: %q", st.Health, st.Reasons)
	}
	if i := slices.IndexFunc(st.Members, func(m api.MemberInfo) bool { return m.ID == admintest.M3 }); len(st.Members[i].Notices) != 1 {
		t.Errorf("the member has %d notices", len(st.Members[i].Notices))
	}
}

// A dead member counts toward the quorum until it's removed, even after a
// replacement has joined.
func TestDeadMemberThatWasReplacedIsReported(t *testing.T) {
	for _, c := range []struct {
		up   int
		want bool
	}{{2, false}, {3, true}} {
		st := api.Status{Boundary: api.BoundaryInfo{Opened: true, Protected: true, Voters: c.up + 1, VotersUp: c.up},
			Members:    []api.MemberInfo{{Name: "m1", State: "up", Role: api.RoleLeader}, {ID: admintest.M2, Name: "m2", State: "down", Role: api.RoleVoter}},
			Member:     api.MemberStatus{Leader: admintest.M1},
			LeaderView: api.LeaderView{TimeTrusted: true, Progress: []api.MemberProgress{{}}}}
		evaluate(&st, facts{MinVoters: 3})
		remove := func(a api.Action) bool { return a.Command == "mailraft boundary remove m2" }
		if slices.ContainsFunc(st.Actions, remove) != c.want {
			t.Errorf("%d voters are up: %+v", c.up, st.Actions)
		}
	}
}

func TestSingleVoterIsReportedAsUnprotected(t *testing.T) {
	for _, c := range []struct {
		voters, min int
		want        string
	}{{3, 3, ""}, {2, 3, "2 voters, fewer than min-voters (3)"}, {1, 3, "UNPROTECTED: one voter"}, {1, 1, ""}} {
		st := api.Status{Boundary: api.BoundaryInfo{Opened: true, Protected: true, Voters: c.voters, VotersUp: c.voters, Tolerance: (c.voters - 1) / 2},
			Member:     api.MemberStatus{Leader: admintest.M1},
			LeaderView: api.LeaderView{TimeTrusted: true, Progress: []api.MemberProgress{{}}}}
		evaluate(&st, facts{MinVoters: c.min})
		if text := strings.Join(st.Reasons, "; "); (c.want == "") != (st.Health == "healthy") || !strings.Contains(text, c.want) {
			t.Errorf("%d voters of %d: %s, %s", c.voters, c.min, st.Health, text)
		}
		if a := st.Answers.Protected; (a.Value == api.ValueOK) != (c.voters > 1) {
			t.Errorf("%d voters of %d: protected: %+v", c.voters, c.min, a)
		}
	}
}

func TestDatabaseEvaluation(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "b", Addr: "maildir:/b"}}})
	stop := func(op string, copies ...tables.Copy) {
		b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Op(op), Name: "DB1", Copies: copies, Reason: "upgrade"})
	}
	for _, tt := range []struct {
		name   string
		do     func()
		health string
		reason string // substring of one of the reasons
	}{
		{"nothing is known", func() {}, "healthy", ""},
		{"a copy is dead", func() { b.SetHealth("DB1", "b", false) }, "degraded", "copy b has been dead for 0s: connection refused"},
		{"both are", func() { b.SetHealth("DB1", "a", false) }, "critical", "no copy is healthy"},
		{"the active one", func() { b.SetHealth("DB1", "b", true) }, "degraded", "active copy a has been dead"},
		{"and automatic activation is suspended", func() { stop("suspend-activation") }, "critical", "stopped: automatic activation is suspended"},
		{"the leader reports the reason", func() {
			b.LeaderView.Stuck = []api.StuckDatabase{{Database: "DB1", Reason: "no other copy can be activated: b: dead"}}
		}, "critical", "no other copy can be activated: b: dead"},
		{"it waits", func() { b.LeaderView.Stuck[0].ActivationPending = true }, "degraded", "another copy will be activated: no"},
		{"another database", func() { b.LeaderView.Stuck[0].Database = "DB2" }, "critical", "stopped: automatic activation is suspended"},
		{"it is well", func() { b.SetHealth("DB1", "a", true) }, "degraded", "automatic activation is suspended: upgrade"},
		{"a copy is suspended", func() { stop("resume-activation"); stop("suspend-activation", tables.Copy{Name: "b"}) }, "degraded", "automatic activation of copy b is suspended"},
		{"resumed", func() { stop("resume-activation", tables.Copy{Name: "b"}) }, "healthy", ""},
		{"no quorum for long", func() { b.Now = b.Now.Add(time.Hour); b.Must(command.KindTick, command.Tick{}) }, "degraded", "Safety Net expiry is paused"},
		{"seen healthy since", func() { b.SetHealth("DB1", "a", true) }, "healthy", ""},
	} {
		tt.do()
		st := currentStatus(t, b)
		if text := strings.Join(st.Reasons, "; "); st.Health != tt.health || !strings.Contains(text, tt.reason) || (text == "") != (tt.health == "healthy") {
			t.Errorf("%s: %s %q", tt.name, st.Health, text)
		}
	}
}

// Only part of a very long queue is counted.
func TestTruncatedQueueCountIsReportedAsLowerBound(t *testing.T) {
	st := api.Status{Queue: api.QueueTotals{Truncated: true}, Databases: []api.Database{{Name: "DB1"}, {Name: "DB2"}}}
	j := evaluator{queuedByDatabase: map[string]int{"DB1": maxQueueScan}, Status: &st}
	st.Queue.Messages = maxQueueScan
	if got, want := j.describeDelivered(), "At least 50,000 messages are in the queue."; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got, want := j.deliveredExcept(0, []string{"DB1"}).Text, "At least 50,000 messages for DB1 are queued. All other mail is being delivered."; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// Alerts identify a problem by its key. If the key changed over time, the
// problem would never be seen as persistent.
func TestProblemKeysAreStable(t *testing.T) {
	b := admintest.New(t)
	b.SetHealth("DB1", "a", false)
	b.Member.Unusable = []api.UnusableDestination{{Name: "smtp://relay", Queue: "relay/smtp://relay", Since: b.Now.Add(-time.Hour)}}
	observe := func(minutes int) api.Status {
		b.Pass(time.Minute)
		age := mail.Duration(minutes * 60_000)
		b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: age}
		b.LeaderView.TimeAhead, b.LeaderView.Progress[0].ClockOffset = age, age
		b.Member.Milters = []api.Milter{{Name: "spam", Unreachable: true, UnreachableFor: age}}
		b.Member.Faults = []string{fmt.Sprintf("a listener has been closed for %dm", minutes)}
		return currentStatus(t, b)
	}
	first, second := observe(1), observe(2)
	if keys := slices.DeleteFunc(slices.Collect(maps.Keys(first.Problems)), api.IsLevelKey); len(keys) < 8 || len(keys) != len(first.Reasons) {
		t.Errorf("got problems %q, want one for each of at least 8 reasons %q", first.Problems, first.Reasons)
	}
	before, after := slices.Sorted(maps.Keys(first.Problems)), slices.Sorted(maps.Keys(second.Problems))
	if !slices.Equal(before, after) {
		t.Errorf("keys changed from %q to %q after a minute", before, after)
	}
}

// An alert is only sent for a new key.
func TestWorseProblemHasNewKey(t *testing.T) {
	failed := func(n int, mailbox string) func(*admintest.Boundary) {
		return func(b *admintest.Boundary) {
			b.ReportReplication(command.DatabaseChange{Failures: n, Failed: []api.FailedMailbox{{Mailbox: mailbox, Error: "failed"}}})
		}
	}
	faults := func(listeners ...string) func(*admintest.Boundary) {
		var list []mail.MemberProblem
		for _, l := range listeners {
			list = append(list, mail.Problemf("listener-closed", l, "SMTP listener %s is closed", l))
		}
		return func(b *admintest.Boundary) { b.Member.FaultDetails = list }
	}
	postfixDown := func(copy string) func(*admintest.Boundary) {
		return func(b *admintest.Boundary) {
			r := admintest.HealthyServer()
			r.Findings = []api.Finding{{Kind: api.FindingPostfixDown}}
			b.ReportServer(copy, r)
		}
	}
	const mx, submission = "192.0.2.1:25", "192.0.2.1:587"

	for name, c := range map[string]struct {
		before, after func(*admintest.Boundary)
		want          string // end of a new key, or "" if there should be none
	}{
		"all replication fails": {failed(1, "anna"), failed(1, api.AllMailboxes), "for all mailboxes"},
		"more mailboxes fail":   {failed(1, "anna"), failed(40, "anna"), ">= 32"},
		"fewer mailboxes fail":  {failed(40, "anna"), failed(3, "anna"), ""},
		"another listener":      {faults(mx), faults(mx, submission), submission},
		"it becomes critical":   {postfixDown("a"), postfixDown("b"), ">= critical"},
	} {
		b := admintest.NewSite(t)
		c.before(b)
		before := currentStatus(t, b).Problems
		c.after(b)
		added := slices.DeleteFunc(slices.Collect(maps.Keys(currentStatus(t, b).Problems)), func(key string) bool { return before[key] != "" })
		if slices.ContainsFunc(added, func(key string) bool { return strings.HasSuffix(key, c.want) }) != (c.want != "") {
			t.Errorf("%s: got new keys %q, want %q", name, added, c.want)
		}
	}
}

func TestIndefiniteWaitExplainsHowToCancel(t *testing.T) {
	text := describeWait("7", api.RequestWait{Member: "m4", Count: 2, ContentMissing: true})
	if !strings.HasSuffix(text, "mailraft resubmit cancel 7") {
		t.Errorf("got %q", text)
	}
}
