package status

import (
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

type byMember = map[mail.MemberID]api.MemberReport

// working returns the report of a member that has a leader and is accepting mail.
func working(leader mail.MemberID) api.MemberReport {
	return api.MemberReport{Leader: leader, LeaseLeft: 8_000, Uptime: 600_000}
}

const askOthers = "m1 is not accepting mail because it cannot reach the leader. The other members have a leader; check their status to see whether mail is flowing."

// Each case queries m1 while some member is, or may be, accepting mail.
func TestPartialFailuresAreNotReportedAsOutage(t *testing.T) {
	const m1, m2, m3 = admintest.M1, admintest.M2, admintest.M3
	noLease := api.Check{Name: api.CheckQuorum, Reason: "no lease"}
	const ownView = "m1 is not accepting mail and cannot reach m2 or m3. Mail is flowing only if they are working without it."
	for _, c := range []struct {
		name               string
		do                 func(*admintest.Boundary)
		accepted, headline string
	}{
		{"m1 is cut off", func(b *admintest.Boundary) {
			b.Member.Leader = 0
			b.Unreachable = map[mail.MemberID]mail.Duration{m2: 75_000, m3: 75_000}
		}, "Not on m1", ownView},
		{"m1 is connected, but gets no reply", func(b *admintest.Boundary) {
			b.Member.Leader, b.Checks[0] = m2, noLease
		}, "Not on m1", ownView},
		{"m1 reaches only a follower", func(b *admintest.Boundary) {
			b.Member.Leader = 0
			b.Unreachable = map[mail.MemberID]mail.Duration{m3: 75_000}
			b.Reported = byMember{m2: working(m3)}
		}, "Yes, but not on m1", "m1 is not accepting mail because it cannot reach the leader. Mail is flowing on m2."},
		{"m1 reaches only a follower that refuses mail", func(b *admintest.Boundary) {
			b.Member.Leader = 0
			b.Unreachable = map[mail.MemberID]mail.Duration{m3: 75_000}
			full := working(m3)
			full.Refusal = &api.Check{Name: api.CheckDisk}
			b.Reported = byMember{m2: full}
		}, "Not on m1", askOthers},
		{"the leader cannot send content to the others", func(b *admintest.Boundary) {
			b.Member.Leader = m2
			leader := working(m2)
			leader.LeaderView = b.LeaderView
			leader.Unreachable = map[mail.MemberID]mail.Duration{m1: 40_000, m3: 40_000}
			b.Reported = byMember{m2: leader, m3: working(m2)}
		}, "Yes", "m2: connections to m1 are failing."},
		{"m3 sends no report", func(b *admintest.Boundary) {
			b.Reported = byMember{m1: {Unanswered: map[mail.MemberID]mail.Duration{m3: 40_000}}, m2: working(m1)}
		}, "Yes", "m1: connections to m3 are failing."},
		{"only the mail of m2 waits", func(b *admintest.Boundary) {
			r := working(m1)
			r.Unusable = []api.UnusableDestination{{Name: "DB1", Queue: "db/DB1", Since: b.Now.Add(-time.Minute)}}
			b.Reported = byMember{m2: r}
		}, "Yes", "m2: DB1 has not accepted mail from this member for 1m."},
		{"only the mail of m1 has waited for long", func(b *admintest.Boundary) {
			b.Member.Unusable = []api.UnusableDestination{{Name: "DB1", Queue: "db/DB1", Since: b.Now.Add(-time.Hour)}}
			r := working(m1)
			r.Out = []api.Outflow{{Queue: "db/DB1", Rate: 3}}
			b.Reported = byMember{m2: r}
		}, "Yes", "m1: DB1 has not accepted mail from this member for 1h."},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := admintest.New(t)
			c.do(b)
			st := currentStatus(t, b)
			if st.Headline.Text != c.headline {
				t.Errorf("headline %q, want %q", st.Headline.Text, c.headline)
			}
			if got := st.Answers.Accepted.Short; got != c.accepted {
				t.Errorf("accepted: %q, want %q", got, c.accepted)
			}
		})
	}
}

func TestMemberThatStaysSilentDoesNotCountAsAccepting(t *testing.T) {
	b := admintest.New(t)
	b.Reported = byMember{admintest.M1: {Unanswered: map[mail.MemberID]mail.Duration{admintest.M3: 40_000}}}
	if got, want := currentStatus(t, b).Answers.Accepted.Text, "Accepting mail on m1 and m2."; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestMembersThatReplyAreNotCalledUnreachable(t *testing.T) {
	b := admintest.New(t)
	refusing := api.MemberReport{Refusal: &api.Check{Name: api.CheckQuorum, Reason: "no lease"}}
	b.Reported = byMember{admintest.M1: refusing, admintest.M2: refusing}
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M1, Term: 1})
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M3, Term: 1})
	st := currentStatus(t, b)
	if strings.Contains(st.Headline.Text, "cannot reach m1") {
		t.Errorf("headline claims that m1 cannot reach itself: %s", st.Headline.Text)
	}
}

func TestExpiringPeersAreReported(t *testing.T) {
	now := admintest.Start.Add(2 * pki.ClientLifetime)
	j := evaluator{Status: &api.Status{Boundary: api.BoundaryInfo{Protected: true}}, now: now,
		apiClients: []tables.Peer{
			{Name: "renewed", Joined: admintest.Start, Renewed: now.Add(-pki.ClientLifetime * 2 / 3)},
			{Name: "used", Joined: now.Add(-pki.ClientLifetime + certWarnPeriod), Role: tables.RoleClient},
			{Name: "unused", Joined: now.Add(-pki.ClientLifetime + time.Hour), Role: tables.RoleMonitor},
			{Name: "mbx1", Joined: now.Add(-pki.ClientLifetime + time.Hour), Role: tables.RoleMailbox},
			{Name: "old", Joined: now.Add(-pki.ClientLifetime - time.Hour), Role: tables.RoleReader},
		}}
	j.evaluateBoundary()
	var got []string
	for _, p := range j.problems {
		text, _, _ := strings.Cut(p.text, " 20") // omit the date
		got = append(got, text+" / "+p.fixes[len(p.fixes)-1].Command)
	}
	want := []string{
		"client unused: certificate expires at / mailraft boundary client remove unused",
		"mailbox server mbx1: certificate expires at / mailraft boundary client remove mbx1",
		"client old: certificate has expired / mailraft boundary client remove old",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func listCommands(st api.Status) (commands []string) {
	for _, a := range st.Actions {
		commands = append(commands, a.Command)
	}
	return commands
}

// The link between m1 and m2 is down, but the witness can reach both.
func TestRestartIsNotSuggestedForReachableMember(t *testing.T) {
	for _, leader := range []mail.MemberID{admintest.M1, admintest.M2} {
		b := admintest.NewTopology(t, 1, 1, admintest.Witness)
		b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000}
		if leader != admintest.M1 {
			b.Member.Leader = 0
		}
		witness := working(leader)
		witness.Connected = []mail.MemberID{admintest.M1, admintest.M2}
		b.Reported = byMember{admintest.M3: witness}
		st := currentStatus(t, b)
		advice := strings.Join(listCommands(st), "; ")
		if advice == "" || strings.Contains(advice, "restart") || strings.Contains(advice, "--replace") {
			t.Errorf("got headline %s and advice %s", st.Headline.Text, advice)
		}
	}
}

// m1 was restored from a disk image, and m2 is powered off.
func TestImpossibleElectionIsNotPromised(t *testing.T) {
	b := admintest.NewTopology(t, 1, 1, admintest.Witness)
	b.Member.Leader = 0
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000}
	b.Reported = byMember{admintest.M1: {RolledBack: true}, admintest.M3: {}}
	st := currentStatus(t, b)
	if !strings.Contains(st.Headline.Text, "cannot reach m2, and needs it") || st.Answers.Protected.Value == api.ValueOK {
		t.Errorf("%s Protected: %s", st.Headline.Text, st.Answers.Protected.Short)
	}
	if got, want := listCommands(st), []string{restartCommand, "mailraft boundary recover --help"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	b.Member.Leader, b.Unreachable = admintest.M1, nil
	b.Reported = byMember{admintest.M2: {RolledBack: true}}
	if n := currentStatus(t, b).Boundary.Tolerance; n != 0 {
		t.Errorf("got tolerance %d while m2 can't vote, want 0", n)
	}
}

// A member that has just returned has all the mail it knows about, but doesn't
// yet know about the mail that arrived while it was down.
func TestFullWitnessIsKeptUntilAMemberHasCaughtUp(t *testing.T) {
	b := admintest.NewTopology(t, 1, 1, admintest.Witness)
	returned, witness := working(admintest.M1), working(admintest.M1)
	returned.LeaseLeft, witness.Refusal = 0, &api.Check{Name: api.CheckDisk}
	b.Reported = byMember{admintest.M2: returned, admintest.M3: witness}
	if advice := strings.Join(listCommands(currentStatus(t, b)), "; "); strings.Contains(advice, "--replace w1") {
		t.Errorf("got advice: %s", advice)
	}
}

func TestFullWitnessAdviceLeavesSafetyNetAlone(t *testing.T) {
	for name, isDown := range map[string]bool{"mailraft boundary token --replace w1": false, "reject-message-on-shadow-failure=false": true} {
		b := admintest.NewTopology(t, 1, 1, admintest.Witness)
		witness := working(admintest.M1)
		witness.Refusal = &api.Check{Name: api.CheckDisk}
		b.Reported = byMember{admintest.M2: working(admintest.M1), admintest.M3: witness}
		if isDown {
			delete(b.Reported, admintest.M2)
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000}
		}
		st := currentStatus(t, b)
		advice := strings.Join(listCommands(st), "; ")
		if !strings.Contains(advice, name) || strings.Contains(advice, "safety") || isDown && strings.Contains(advice, "--replace w1") {
			t.Errorf("m2 down: %v; got advice: %s", isDown, advice)
		}
		if isDown != (api.HealthCode(st.Health) == api.Critical) {
			t.Errorf("m2 down: %v; got health %s", isDown, st.Health)
		}
	}
}

func TestRestartAdviceNamesConfigFileIfKnown(t *testing.T) {
	for file, want := range map[string]string{"/srv/m 2.toml": "'/srv/m 2.toml'", "": "FILE"} {
		b := admintest.New(t)
		b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000}
		own := api.MemberReport{IsStandalone: true, ConfigFile: "/srv/m1.toml", ConfigFiles: map[mail.MemberID]string{admintest.M2: file}}
		b.Reported = byMember{admintest.M1: own, admintest.M3: {}}
		if got := listCommands(currentStatus(t, b)); !slices.Contains(got, "mailraft serve --config "+want) {
			t.Errorf("got %q, want the file %s", got, want)
		}
	}
}

func TestRestartAdviceForPod(t *testing.T) {
	b := admintest.New(t)
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000}
	b.Reported = byMember{admintest.M1: {IsStandalone: true, IsPod: true}, admintest.M3: {}}
	if got := listCommands(currentStatus(t, b)); !slices.Contains(got, "kubectl describe pod m2") {
		t.Errorf("got %q", got)
	}
}
