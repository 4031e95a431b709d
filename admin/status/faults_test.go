package status

import (
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// The headline must identify the problem, and the first suggested fix must be
// what an experienced administrator would try first.
func TestHeadlineAndFirstFix(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		fault    string
		do       func(*admintest.Boundary)
		value    string
		headline string
		on       string
		command  string
	}{
		{"a member was killed", func(b *admintest.Boundary) {
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 8_000}
		}, api.ValueWarn, "Member m3 is down. Mail is still flowing, but the cluster cannot tolerate another failure.", "mx3.test", "systemctl restart mailraft"},
		{"a disk is full", func(b *admintest.Boundary) {
			b.Checks = []api.Check{{Name: "quorum", OK: true}, {Name: "disk", Reason: "524288000 bytes are free in /var/lib/mailraft, space-min is 1GiB", Command: "df -h /var/lib/mailraft"},
				{Name: "pressure", Resource: api.ResourceDisk, Reason: "back pressure is high: disk: 524288000 bytes free, high threshold is 1073741824", Command: listQueues}}
			b.Member.Pressure = api.Pressure{Level: api.PressureHigh, Resources: []api.Resource{{Name: "disk", Value: 500 << 20, Level: api.PressureHigh, Medium: 2 << 30, High: 1 << 30}}}
		}, api.ValueWarn, "m1 is not accepting mail because its disk is full. m2 and m3 are still accepting mail.", "mx1.test", showDisks},
		{"the disk of another member is full", func(b *admintest.Boundary) {
			b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {Refusal: &api.Check{Name: api.CheckDisk, Reason: "524288000 bytes are free in /var/lib/mailraft, space-min is 1GiB"}}}
		}, api.ValueWarn, "m2 is not accepting mail because its disk is full. m1 and m3 are still accepting mail.", "mx2.test", showDisks},
		{"a mailbox server accepts connections, but hangs", func(b *admintest.Boundary) {
			b.SetHealth("DB1", "a", true)
			b.Member.Unusable = []api.UnusableDestination{{Name: "DB1", Queue: "db/DB1", Since: b.Now.Add(-20 * time.Minute), Error: "451 4.4.2 no reply for 5m"}}
		}, api.ValueNo, "DB1 has not accepted mail for 20m: 451 4.4.2 no reply for 5m", "127.0.0.1", "systemctl restart dovecot"},
		{"the only mailbox server does not answer", func(b *admintest.Boundary) { b.SetHealth("DB1", "a", false) },
			api.ValueNo, "DB1 is not receiving mail because its only server, 127.0.0.1, is not responding.", "127.0.0.1", "systemctl restart dovecot"},
		{"a certificate has expired", func(b *admintest.Boundary) {
			b.Member.SMTPCerts = []api.Certificate{{File: "/etc/mailraft/mx.pem", NotBefore: b.Now.Add(-91 * day), NotAfter: b.Now.Add(-day)}}
		}, api.ValueWarn, "The SMTP certificate on m1 has expired. Clients that verify it will not send mail.", "mx1.test", "certbot renew"},
		{"the certificate of another member has expired", func(b *admintest.Boundary) {
			m2 := api.MemberStatus{Name: "m2", SMTPCerts: []api.Certificate{{File: "/etc/mailraft/mx.pem", NotAfter: b.Now.Add(-day)}}}
			b.Reported = map[mail.MemberID]api.MemberReport{admintest.M2: {MemberStatus: m2}}
		}, api.ValueWarn, "The SMTP certificate on m2 has expired. Clients that verify it will not send mail.", "mx2.test", "certbot renew"},
		{"a majority is lost", func(b *admintest.Boundary) {
			b.Member.Leader, b.LeaderView.Progress, b.Member.StateAge, b.Checks[0] = 0, nil, 80_000, api.Check{Name: "quorum", Reason: "no lease"}
			b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000, admintest.M3: 90_000}
		}, api.ValueNo, "m1 is not accepting mail and cannot reach m2 or m3. Mail is flowing only if they are working without it.", "mx2.test", "systemctl restart mailraft"},
		{"a clock is wrong", func(b *admintest.Boundary) { b.LeaderView.Progress[1].ClockOffset = 3 * 24 * 3600 * 1000 },
			api.ValueWarn, "The clock on m3 is off by 3d. Mail is still flowing because the other clocks agree.", "mx3.test", "timedatectl"},
		{"a queue was suspended and forgotten", func(b *admintest.Boundary) {
			b.Must(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true, By: "anna", Reason: "storage upgrade"})
			b.Pass(3 * day)
		}, api.ValueNo, "Queue db/DB1 has been suspended for 3d by anna, delaying mail: storage upgrade.", "", "mailraft queue resume db/DB1"},
		{"a stranger has chosen the name of a suspended queue", func(b *admintest.Boundary) {
			b.Must(command.KindQueue, command.QueueChange{Key: "relay/mx:[$(true)]", Suspend: true, By: "anna", Reason: "spam"})
			b.Pass(3 * day)
		}, api.ValueWarn, "Queue relay/mx:[$(true)] has been suspended for 3d by anna, delaying mail: spam.",
			"", "mailraft queue resume 'relay/mx:[$(true)]'"},
		{"a next hop refuses mail", func(b *admintest.Boundary) {
			b.Member.Unusable = []api.UnusableDestination{{Name: "smtp://relay.example.org:25", Queue: "relay/smtp://relay.example.org:25", Since: b.Now.Add(-time.Hour), Error: "554 5.7.1 Relay access denied"}}
		}, api.ValueWarn, "smtp://relay.example.org:25 has not accepted mail for 1h: 554 5.7.1 Relay access denied", "", "mailraft queue list"},
		{"a database has no healthy copy", func(b *admintest.Boundary) {
			b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "a", Addr: "lmtp://mbx1.test:24"}}})
			b.Must(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB2", Copies: []tables.Copy{{Name: "b", Addr: "lmtp://mbx2.test:24"}}})
			b.SetHealth("DB2", "a", false)
			b.SetHealth("DB2", "b", false)
		}, api.ValueWarn, "DB2 is not receiving mail because none of its copies is responding: a on mbx1.test and b on mbx2.test.", "mbx1.test", "systemctl restart dovecot"},
		{"a disk is checked after damage", func(b *admintest.Boundary) { b.Member.Scrub.Urgent = true },
			api.ValueWarn, "m1 found corruption on its disk and is checking all its messages.", "mx1.test", "journalctl --dmesg --priority=err"},
		{"a disk has damaged content", func(b *admintest.Boundary) {
			b.Member.Refill = api.Refill{Damaged: 2, Repaired: 2}
			b.Member.Scrub = api.Scrub{Damaged: 2, LastDamage: "content 12: wrong checksum", LastDamageTime: b.Now.Add(-time.Hour)}
		}, api.ValueWarn, "The disk on m1 has corrupted some messages. Those found so far have been restored from other members.", "mx1.test", "journalctl --dmesg --priority=err"},
	} {
		t.Run(c.fault, func(t *testing.T) {
			b := admintest.New(t)
			c.do(b)
			st := currentStatus(t, b)
			if want := (api.Headline{Value: c.value, Text: c.headline}); st.Headline != want {
				t.Errorf("headline\n%+v, want\n%+v", st.Headline, want)
			}
			if len(st.Actions) == 0 || len(st.Actions) > maxActions || st.Actions[0].Command != c.command || st.Actions[0].Host != c.on {
				t.Errorf("got fixes %+v, want %q on %q first", st.Actions, c.command, c.on)
			}
			if st.Health == "healthy" || len(st.Reasons) == 0 {
				t.Errorf("%s: %q", st.Health, st.Reasons)
			}
		})
	}
}

// A fix that could lose mail is listed last.
func TestDangerousFixIsLast(t *testing.T) {
	b := admintest.New(t)
	b.Member.Leader = 0
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M2: 75_000, admintest.M3: 90_000}
	b.Member.Faults = []string{"a", "b", "c"}
	st := currentStatus(t, b)
	for i, a := range st.Actions {
		if (a.Command == "mailraft boundary recover --help") != (i == len(st.Actions)-1) {
			t.Errorf("fix %d of %d: %+v", i, len(st.Actions), a)
		}
	}
}

// When there are many problems, the status still includes the most likely fix for each.
func TestEachProblemHasFix(t *testing.T) {
	b := admintest.New(t)
	b.SetHealth("DB1", "a", false)
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 8_000}
	b.Member.SMTPCerts = []api.Certificate{{File: "/etc/mailraft/mx.pem", NotAfter: b.Now.Add(-time.Hour)}}
	b.LeaderView.Progress[0].ClockOffset = 60_000
	var commands []string
	for _, a := range currentStatus(t, b).Actions {
		commands = append(commands, a.Command)
	}
	if want := []string{"systemctl restart dovecot", "mailraft queue suspend db/DB1", "systemctl restart mailraft", "certbot renew", "timedatectl"}; !slices.Equal(commands, want) {
		t.Errorf("got %q, want %q", commands, want)
	}
}

func TestNewBoundaryCausesNoAlarm(t *testing.T) {
	st := api.Status{Boundary: api.BoundaryInfo{Voters: 1, VotersUp: 0}, Checks: []api.Check{{Name: "quorum"}}}
	evaluate(&st, facts{MinVoters: 3})
	if want := (api.Headline{Value: api.ValueNone, Text: "This cluster is being set up: 1 of 3 members has joined."}); st.Headline != want {
		t.Errorf("headline %+v, want %+v", st.Headline, want)
	}
	for _, a := range st.Answers.List() {
		if a.Value != api.ValueNone || a.Short != "Not yet" {
			t.Errorf("%s: %+v", a.Name, a.StatusAnswer)
		}
	}
	if st.Health == "critical" {
		t.Errorf("health: %s, %q", st.Health, st.Reasons)
	}
}

// A member whose cluster port is blocked can join, but never gets the state.
func TestBlockedClusterPortIsDiagnosed(t *testing.T) {
	st := api.Status{Member: api.MemberStatus{Name: "m4"}, Checks: []api.Check{{Name: "quorum"}}}
	evaluate(&st, facts{MinVoters: 3})
	if !strings.Contains(st.Headline.Text, "firewall") || len(st.Reasons) != 1 {
		t.Errorf("on the new member, got %q and %q", st.Headline.Text, st.Reasons)
	}

	st = api.Status{Member: api.MemberStatus{Name: "m4", Leader: 1}, Checks: []api.Check{{Name: "quorum"}}}
	st.Boundary.Protected = true // the default
	evaluate(&st, facts{MinVoters: 3})
	if !strings.Contains(st.Headline.Text, "still receiving") {
		t.Errorf("on a new member that the leader has reached, got %q", st.Headline.Text)
	}

	m4 := api.MemberInfo{ID: 4, Name: "m4", Address: "192.0.2.4:8025", Role: api.RoleNonVoter, UnreachableFor: 60_000}
	st = api.Status{Boundary: api.BoundaryInfo{Voters: 1}, Members: []api.MemberInfo{m4}}
	evaluate(&st, facts{MinVoters: 3})
	mentionsFirewall := func(a api.Action) bool {
		return strings.Contains(a.Effect, "firewall allows connections to "+m4.Address)
	}
	if !slices.ContainsFunc(st.Actions, mentionsFirewall) {
		t.Errorf("on another member, got %+v", st.Actions)
	}
}

// Without a leader, a member knows only its own connections and a stale state.
func TestStaleStateIsNotReportedAsCurrent(t *testing.T) {
	b := admintest.New(t)
	b.AcceptSamples()
	b.SetHealth("DB1", "a", false)
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M2, Term: 1})
	b.Member.Leader, b.Member.StateAge = 0, 60_000
	b.Unreachable = map[mail.MemberID]mail.Duration{admintest.M3: 75_000}
	st := currentStatus(t, b)
	for _, text := range st.Reasons {
		if text != "no quorum: there is no leader; message and database information is 1m old" && text != "m3: no response for 1m15s" {
			t.Errorf("reason: %s", text)
		}
	}
	for i, want := range []string{"up", "up", "down"} { // m2 is connected again
		if m := st.Members[i]; string(m.State) != want || st.Now().Sub(m.LastContact) != b.Unreachable[m.ID].Std() {
			t.Errorf("%s is %s, last contact %s ago", m.Name, m.State, st.Now().Sub(m.LastContact))
		}
	}
	_, metrics := fetch(newReporter(b).HealthHandler(), "/metrics")
	for _, series := range []string{"mailraft_messages{", "mailraft_copy_healthy{", "mailraft_databases{", "mailraft_safetynet_deliveries{", "mailraft_resubmit_requests{"} {
		if hasSeries(metrics, series) {
			t.Errorf("metrics unexpectedly include %s", series)
		}
	}
	if !hasSeries(metrics, "mailraft_state_age_seconds 60") {
		t.Errorf("metrics are missing the state's age: %s", metrics)
	}
}

func TestAnswerReportsWhenItLastChanged(t *testing.T) {
	b := admintest.New(t)
	r := newReporter(b)
	since := func() mail.Time {
		v := b.View()
		defer v.Close()
		st := r.Status(t.Context(), v)
		return st.Answers.Accepted.Since
	}
	if at := since(); at != 0 {
		t.Errorf("after the start: %s", at)
	}
	b.Pass(time.Minute)
	b.Checks[1] = api.Check{Name: "disk", Reason: "full"}
	changed := b.Now
	for range 2 {
		if at := since(); at != changed {
			t.Errorf("got rejection start time %s, want %s", at, changed)
		}
		b.Pass(time.Minute)
	}
}

func TestMailIsNotFullyProtectedWhileCorruptDiskIsScrubbed(t *testing.T) {
	b := admintest.New(t)
	b.Member.Refill = api.Refill{Damaged: 1, Repaired: 1}
	b.Member.Scrub = api.Scrub{Urgent: true, LastDamage: "content 12: wrong checksum", LastDamageTime: b.Now}

	if got := currentStatus(t, b).Answers.Protected; got.Short != "Yes, but" {
		t.Errorf("protected: %+v", got)
	}
}

func TestOnlyCorruptContentThatIsStillNeededReducesProtection(t *testing.T) {
	b := admintest.New(t)
	want := currentStatus(t, b).Answers.Protected.Short

	b.Member.Refill = api.Refill{Damaged: 1}
	if got := currentStatus(t, b).Answers.Protected; got.Short != want {
		t.Errorf("protected after the message was deleted: %+v", got)
	}

	b.Member.Refill.Unrepaired = 1
	if got := currentStatus(t, b).Answers.Protected; got.Short == want {
		t.Errorf("protected while the message is needed: %+v", got)
	}
}

func TestFailedContentScrubIsReported(t *testing.T) {
	b := admintest.New(t)
	b.Member.Scrub = api.Scrub{Unchecked: 1, Error: "segment 7: permission denied"}

	status := currentStatus(t, b)

	if got := status.Answers.Protected; got.Short != "Yes, but" {
		t.Errorf("protected: %+v", got)
	}
	if text := strings.Join(status.Reasons, "\n"); !strings.Contains(text, b.Member.Scrub.Error) {
		t.Errorf("the error is missing from %s", text)
	}
}
