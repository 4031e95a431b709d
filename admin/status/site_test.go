package status

import (
	"slices"
	"strings"
	"testing"
	"time"

	"mailraft/admin/admintest"
	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/tables"
	"mailraft/internal/mail/ops"
)

type siteFault func(*admintest.Boundary)

func reportFindings(copy string, kinds ...api.FindingKind) siteFault {
	return func(b *admintest.Boundary) { b.ReportServer(copy, admintest.HealthyServer(kinds...)) }
}

func failUsers(copy string, kinds ...api.FindingKind) siteFault {
	return func(b *admintest.Boundary) {
		r := admintest.HealthyServer(kinds...)
		r.Users, r.UsersError = api.UsersFailed, "the lookup has failed"
		b.ReportServer(copy, r)
	}
}

func stopDovecot(copy string) siteFault {
	return func(b *admintest.Boundary) { b.SetHealth("DB1", copy, false) }
}

func reportDifferences(copy string, count int, first ...string) siteFault {
	return func(b *admintest.Boundary) {
		b.Pass(time.Second)
		r := admintest.HealthyServer()
		r.Comparison = &api.Comparison{At: b.Now, Count: count, First: first}
		b.ReportServer(copy, r)
	}
}

func failReplication(b *admintest.Boundary) {
	b.ReportReplication(command.DatabaseChange{Failures: 1, Failed: []api.FailedMailbox{{Mailbox: "*", Error: "no answer"}}})
}

func leaveMailboxBehind(b *admintest.Boundary) {
	b.ReportReplication(command.DatabaseChange{Exceptions: &tables.Exceptions{Count: 1, Earliest: b.Now}})
}

func stopSecondMember(b *admintest.Boundary) {
	b.Must(command.KindMemberDown, command.MemberChange{Member: admintest.M2, Term: 1})
}

func silenceSecondServer(b *admintest.Boundary) {
	b.Pass(failover.MaxServerSilence + time.Second)
	b.ReportReplication(command.DatabaseChange{})
	reportFindings("a")(b)
}

func silenceReplication(b *admintest.Boundary) {
	b.Pass(maxSyncSilence + time.Second)
	reportFindings("a")(b)
	reportFindings("b")(b)
}

func TestEachSiteFaultIsReportedOnce(t *testing.T) {
	for _, tt := range []struct {
		name               string
		faults             []siteFault
		health             string
		reason             string // expected prefix
		remedy             string // the host and the command
		readable, failover string
	}{
		{
			name: "Postfix is stopped", faults: []siteFault{reportFindings("a", api.FindingPostfixDown, api.FindingPostfixBacklog)},
			health: "degraded", reason: "m1: Postfix is not responding", remedy: "mx1.test systemctl restart postfix",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name: "the second Postfix is stopped", faults: []siteFault{reportFindings("b", api.FindingPostfixDown)},
			health: "degraded", reason: "m2: Postfix is not responding", remedy: "mx2.test systemctl restart postfix",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the second milter is stopped", faults: []siteFault{reportFindings("b", api.FindingPostfixDefers, api.FindingPostfixBacklog)},
			health: "degraded", reason: "m2: Postfix is not accepting mail", remedy: "mx2.test journalctl",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "Postfix skips a milter", faults: []siteFault{reportFindings("b", api.FindingMilterDown)},
			health: "degraded", reason: "m2: Postfix cannot reach a mail filter", remedy: "mx2.test systemctl reload mailraft-host",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name:   "the active hook is broken",
			faults: []siteFault{reportFindings("a", api.FindingHookBroken, api.FindingSelfTestFailed, api.FindingOutdated), failReplication},
			health: "critical", reason: "m1: mailraft's login hook is failing", remedy: "mx1.test mailraft host reconfigure",
			readable: "No", failover: "Yes, but",
		}, {
			name: "the passive hook is broken", faults: []siteFault{reportFindings("b", api.FindingHookBroken)},
			health: "degraded", reason: "m2: mailraft's login hook is failing", remedy: "mx2.test mailraft host reconfigure",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the mail in Postfix gets no copies", faults: []siteFault{reportFindings("a", api.FindingQueueNotMirrored)},
			health: "degraded", reason: "m1: the Postfix queue is not being mirrored", remedy: "mx1.test journalctl",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name: "copies of a lost spool are left", faults: []siteFault{reportFindings("b", api.FindingSpoolStranded)},
			health: "degraded", reason: "m2: mail mirrored from the other server", remedy: "mx2.test mailraft host takeover-queue",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name: "a repeated takeover was blocked", faults: []siteFault{reportFindings("b", api.FindingSpoolCloned)},
			health: "degraded", reason: "m2: a clone of the other server", remedy: "mx2.test mailraft host takeover-queue --confirm send-stale",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name:   "Postfix passes mailraft by",
			faults: []siteFault{reportDifferences("a", 1, "Postfix virtual_transport"), reportFindings("b", api.FindingPostfixBypass)},
			health: "critical", reason: "m2: Postfix is bypassing mailraft", remedy: "mx2.test mailraft host connect",
			readable: "Yes, on m1", failover: "Yes, but",
		}, {
			name: "logins are delayed", faults: []siteFault{reportFindings("b", api.FindingLoginsHeld)},
			health: "degraded", reason: "m2: HAProxy is letting mail clients back in", remedy: "mx2.test mailraft status",
			readable: "Yes, but logins are delayed", failover: "Yes, to m2",
		}, {
			name: "HAProxy is stopped", faults: []siteFault{reportFindings("b", api.FindingProxyDown)},
			health: "degraded", reason: "m2: HAProxy is not responding", remedy: "mx2.test systemctl restart mailraft-haproxy",
			readable: "Yes, but only through m1", failover: "No",
		}, {
			name:   "the active Dovecot is stopped",
			faults: []siteFault{stopDovecot("a"), failUsers("a", api.FindingDovecotPort), reportFindings("b", api.FindingProxyMisrouting), failReplication},
			health: "critical", reason: "m1: Dovecot is not responding", remedy: "mx1.test systemctl restart dovecot",
			readable: "No", failover: "Yes, but",
		}, {
			name:   "the passive Dovecot has lost our settings",
			faults: []siteFault{stopDovecot("b"), failUsers("b", api.FindingDovecotSettings), reportFindings("a", api.FindingCompareFailed), failReplication},
			health: "degraded", reason: "m2: Dovecot is missing mailraft's settings", remedy: "mx2.test mailraft host connect",
			readable: "Yes, on m1", failover: "No",
		}, {
			name:   "the passive Dovecot was upgraded",
			faults: []siteFault{stopDovecot("b"), failUsers("b", api.FindingDovecotSettings, api.FindingOutdated), failReplication},
			health: "degraded", reason: "m2: Dovecot is missing mailraft's settings", remedy: "mx2.test mailraft host connect",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the active user database is dead", faults: []siteFault{failUsers("a", api.FindingPostfixDefers), failReplication},
			health: "critical", reason: "m1: Dovecot cannot serve any users", remedy: "mx1.test systemctl restart mariadb",
			readable: "No", failover: "Yes, but",
		}, {
			name: "a cache hides the dead user database", faults: []siteFault{reportFindings("a", api.FindingUserList), failReplication},
			health: "critical", reason: "m1: Dovecot cannot list its users", remedy: "mx1.test systemctl restart mariadb",
			readable: "Yes, but possibly not all", failover: "Yes, but",
		}, {
			name: "the passive certificate has expired", faults: []siteFault{reportFindings("b", api.FindingCertificateExpired)},
			health: "degraded", reason: "m2: a certificate is not valid", remedy: "mx2.test systemctl reload postfix dovecot",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the active disk is missing", faults: []siteFault{failUsers("a", api.FindingDiskMissing), failReplication},
			health: "critical", reason: "m1: a Dovecot mail disk is missing", remedy: "mx1.test mount -a",
			readable: "No", failover: "Yes, but",
		}, {
			name: "a small passive disk is missing", faults: []siteFault{reportFindings("b", api.FindingDiskMissing), failReplication},
			health: "degraded", reason: "m2: a Dovecot mail disk is missing", remedy: "mx2.test mount -a",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the passive disk is full", faults: []siteFault{reportFindings("b", api.FindingDiskUnusable), failReplication},
			health: "degraded", reason: "m2: cannot write to the Dovecot mail disk", remedy: "mx2.test df -h",
			readable: "Yes, on m1", failover: "No",
		}, {
			name: "the servers cannot reach each other", faults: []siteFault{reportFindings("a", api.FindingCompareFailed), reportFindings("b", api.FindingCompareFailed)},
			health: "degraded", reason: "m1: settings and users cannot be compared", remedy: "mx1.test mailraft host compare",
			readable: "Yes, on m1", failover: "Yes, but",
		}, {
			name: "files differ", faults: []siteFault{reportFindings("a", api.FindingFilesDiffer), reportFindings("b", api.FindingFilesDiffer)},
			health: "degraded", reason: "m1: configuration files differ", remedy: "mx1.test mailraft host compare",
			readable: "Yes, on m1", failover: "Yes, to m2",
		}, {
			name: "the servers differ", faults: []siteFault{reportDifferences("a", 0), reportDifferences("b", 3, "user carl@example.org")},
			health: "degraded", reason: "servers m1 and m2 differ: user carl@example.org, and 2 more", remedy: " mailraft host compare",
			readable: "Yes, on m1", failover: "Yes, but",
		}, {
			name: "a service is silent", faults: []siteFault{reportFindings("b", api.FindingDiskLow), silenceSecondServer},
			health: "degraded", reason: "m2: mailraft-host has not reported", remedy: "mx2.test systemctl restart mailraft-host",
			readable: "Yes, on m1", failover: "Unknown",
		}, {
			name: "the mailboxes are not copied", faults: []siteFault{silenceReplication},
			health: "degraded", reason: "database DB1: the replication service", remedy: " systemctl restart mailraft-host",
			readable: "Yes, on m1", failover: "Yes, but",
		}, {
			name: "a mailbox is behind", faults: []siteFault{leaveMailboxBehind},
			health: "degraded", reason: "a failover may not work: Some or all mailboxes", remedy: " mailraft database show DB1",
			readable: "Yes, on m1", failover: "Yes, but",
		}, {
			name: "the second host is down", faults: []siteFault{silenceSecondServer, stopSecondMember, stopDovecot("b"), failReplication},
			health: "degraded", reason: "2 of 3 voters are up", remedy: "mx2.test systemctl restart mailraft",
			readable: "Yes, but only through m1", failover: "No",
		}, {
			name: "a newer service finds something else", faults: []siteFault{reportFindings("a", "novel")},
			health: "degraded", reason: "m1: novel: a detail", remedy: "mx1.test journalctl",
			readable: "Yes, on m1", failover: "Yes, to m2",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := admintest.NewSite(t)
			for _, fault := range tt.faults {
				fault(b)
			}

			st := currentStatus(t, b)
			if len(st.Reasons) != 1 || !strings.HasPrefix(st.Reasons[0], tt.reason) {
				t.Fatalf("got problems %q, want only %q", st.Reasons, tt.reason)
			}
			if st.Health != tt.health {
				t.Errorf("got health %s, want %s", st.Health, tt.health)
			}
			if got := st.Actions[0].Host + " " + st.Actions[0].Command; !strings.HasPrefix(got, tt.remedy) {
				t.Errorf("got fix %q, want %q", got, tt.remedy)
			}
			if got := st.Answers.Readable.Short; got != tt.readable {
				t.Errorf("readable: %q, want %q", got, tt.readable)
			}
			if got := st.Answers.Failover.Short; got != tt.failover {
				t.Errorf("failover: %q, want %q", got, tt.failover)
			}
		})
	}
}

func TestLoginQueueIsOnlyAWarningDuringAdmission(t *testing.T) {
	b := admintest.NewSite(t)
	reportFindings("a", api.FindingLoginsQueued, api.FindingLoginsHeld)(b)
	if st := currentStatus(t, b); st.Health != "degraded" || len(st.Reasons) != 2 {
		t.Errorf("got health %s with problems %q, want degraded with two problems", st.Health, st.Reasons)
	}
}

func TestEachFindingMakesSiteUnhealthy(t *testing.T) {
	for kind := range knownFindings {
		for _, copy := range []string{"a", "b"} {
			b := admintest.NewSite(t)
			reportFindings(copy, kind)(b)
			if st := currentStatus(t, b); len(st.Reasons) != 1 || len(st.Actions) == 0 {
				t.Errorf("%s on %s: got problems %q and fixes %v, want one problem with a fix", kind, copy, st.Reasons, st.Actions)
			}

			reportFindings(copy)(b)
			if st := currentStatus(t, b); st.Health != "healthy" {
				t.Errorf("%s on %s: still unhealthy after it cleared: %q", kind, copy, st.Reasons)
			}
		}
	}
}

func TestSiteWithoutPostfixAndHAProxyIsCritical(t *testing.T) {
	b := admintest.NewSite(t)
	reportFindings("a", api.FindingPostfixDown, api.FindingProxyDown)(b)
	reportFindings("b", api.FindingPostfixDown, api.FindingProxyDown)(b)

	st := currentStatus(t, b)
	if st.Health != "critical" {
		t.Errorf("got health %s", st.Health)
	}
	if got := st.Answers.Accepted.Short; got != "No" {
		t.Errorf("accepted: %q", got)
	}
	if got := st.Answers.Readable.Short; got != "No" {
		t.Errorf("readable: %q", got)
	}
}

func TestFindingDoesNotHideAnUnrelatedOutage(t *testing.T) {
	drift := func(kinds ...api.FindingKind) siteFault {
		r := admintest.HealthyServer(append(kinds, api.FindingDovecotSettings)...)
		r.HasOnlyDrifted = true
		return func(b *admintest.Boundary) { b.ReportServer("a", r) }
	}
	for _, tt := range []struct {
		faults []siteFault
		want   string
	}{
		{[]siteFault{drift(api.FindingProxyDown)}, "m1: HAProxy is not responding"},
		{[]siteFault{drift(), reportFindings("b", api.FindingProxyDown)}, "m2: HAProxy is not responding"},
		{[]siteFault{drift(), reportFindings("b", api.FindingProxyMisrouting)}, "m2: HAProxy is not routing"},
		{[]siteFault{reportFindings("b", api.FindingDovecotSettings, api.FindingProxyDown)}, "m2: HAProxy is not responding"},
		{[]siteFault{drift(api.FindingDovecotPort)}, "m1: Dovecot is not sending a greeting"},
		{[]siteFault{drift(api.FindingUserList)}, "m1: Dovecot cannot list its users"},
		{[]siteFault{drift(), stopDovecot("a")}, "m1: Dovecot is not responding"},
		{[]siteFault{stopDovecot("a"), reportFindings("b", api.FindingProxyDown)}, "m2: HAProxy is not responding"},
	} {
		b := admintest.NewSite(t)
		for _, fault := range tt.faults {
			fault(b)
		}
		reasons := currentStatus(t, b).Reasons
		if !slices.ContainsFunc(reasons, func(r string) bool { return strings.HasPrefix(r, tt.want) }) {
			t.Errorf("got problems %q, want %q among them", reasons, tt.want)
		}
	}
}

func TestComponentWithSuppressedFindingIsUnknown(t *testing.T) {
	b := admintest.NewSite(t)
	stopDovecot("a")(b)
	reportFindings("b", api.FindingProxyMisrouting)(b)
	if got := currentStatus(t, b).Servers[1].Proxy; got != unknownCondition {
		t.Errorf("got HAProxy condition %v", got)
	}
}

func TestNewerComparisonClearsDifference(t *testing.T) {
	b := admintest.NewSite(t)
	reportDifferences("a", 1, "Postfix mynetworks")(b)
	reportDifferences("b", 0)(b)
	if st := currentStatus(t, b); st.Health != "healthy" {
		t.Errorf("got problems %q", st.Reasons)
	}
}

func TestServerThatHasNeverReportedIsAProblem(t *testing.T) {
	b := admintest.NewSite(t)
	moved := []tables.Copy{{Name: "b", Addr: "lmtp://127.0.0.3:24"}}
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB1", Copies: moved})

	isConnect := func(a api.Action) bool { return a.Host == "127.0.0.3" && a.Command == connectHost }
	if st := currentStatus(t, b); len(st.Reasons) == 0 || slices.ContainsFunc(st.Actions, isConnect) {
		t.Errorf("just after installation, got problems %q and fixes %v", st.Reasons, st.Actions)
	}

	b.Pass(failover.MaxServerSilence + time.Second)
	if st := currentStatus(t, b); !slices.ContainsFunc(st.Actions, isConnect) {
		t.Errorf("later, got fixes %v", st.Actions)
	}
}

func TestSiteWithOneServerIsNotHealthy(t *testing.T) {
	b := admintest.NewSite(t)
	b.Must(command.KindDatabase, command.DatabaseChange{Op: ops.Put, Name: "DB1", RemoveCopies: []string{"b"}})

	want := []string{"a failover would not work: DB1 has no second server."}
	if st := currentStatus(t, b); !slices.Equal(st.Reasons, want) {
		t.Errorf("got problems %q, want %q", st.Reasons, want)
	}
}

func TestHeadlineShowsActiveServerAfterFailover(t *testing.T) {
	b := admintest.NewSite(t)
	stopDovecot("a")(b)
	b.Must(command.KindActivate, command.Activate{Database: "DB1", Copy: "b", From: "a", Activation: 1, Auto: true, Term: 1})

	want := "Users are on m2 after a failover. m1: Dovecot is not responding."
	if got := currentStatus(t, b).Headline.Text; got != want {
		t.Errorf("got headline %q, want %q", got, want)
	}
}

func TestBoundaryWithoutReportingServersHasThreeAnswers(t *testing.T) {
	st := currentStatus(t, admintest.New(t))
	if n := len(st.Answers.List()); n != 3 {
		t.Errorf("got %d answers", n)
	}
}

func TestSurvivorOfASiteIsToldToReplaceTheWholeServer(t *testing.T) {
	b := admintest.NewSite(t)
	for _, fault := range []siteFault{silenceSecondServer, stopSecondMember, stopDovecot("b"), failReplication} {
		fault(b)
	}

	actions := currentStatus(t, b).Actions
	if got := actions[len(actions)-1]; got.Host != "mx1.test" || got.Command != "mailraft host replace NEW-ADDRESS" {
		t.Errorf("got last fix %+v", got)
	}
}

func TestMissingDiskAloneDegradesDelivery(t *testing.T) {
	b := admintest.NewSite(t)
	reportFindings("a", api.FindingDiskMissing)(b)

	got := currentStatus(t, b).Answers.Delivered
	if got.Value != api.ValueWarn || !strings.Contains(got.Text, "underneath the mount point") {
		t.Errorf("got %+v, want a warning about the mount point", got)
	}
}

func TestHiddenFindingsAffectAnswers(t *testing.T) {
	b := admintest.NewSite(t)
	failUsers("b", api.FindingPostfixDefers, api.FindingPostfixBacklog)(b)
	st := currentStatus(t, b)
	if a := st.Answers; a.Accepted.Short != "Yes, but not on m2" || a.Delivered.Value != api.ValueWarn || len(st.Reasons) != 1 {
		t.Errorf("with one user database down: %+v, %q", a, st.Reasons)
	}

	failUsers("a", api.FindingPostfixDefers)(b)
	if a := currentStatus(t, b).Answers.Accepted; a.Value != api.ValueNo {
		t.Errorf("with both down: %+v", a)
	}
}

func TestUnrelatedWarningDoesNotHideADrainedMember(t *testing.T) {
	b := admintest.NewSite(t)
	b.CAExpires = b.Now.Add(300 * 24 * time.Hour)
	b.Must(command.KindDrain, command.Drain{Member: admintest.M2})

	if reasons := strings.Join(currentStatus(t, b).Reasons, "\n"); !strings.Contains(reasons, "a failover would not work") {
		t.Errorf("got reasons:\n%s", reasons)
	}
}

// If the votes on a copy are split, the leader stops confirming its health.
func TestSplitVoteOnThePassiveCopy(t *testing.T) {
	b := admintest.NewSite(t)
	check := func(when, health, failover string) {
		t.Helper()
		b.SetHealth("DB1", "a", true)
		b.ReportReplication(command.DatabaseChange{})
		reportFindings("a")(b)
		reportFindings("b")(b)
		if st := currentStatus(t, b); st.Health != health || st.Answers.Failover.Short != failover {
			t.Errorf("%s: got %s and %q, want %s and %q: %q", when, st.Health, st.Answers.Failover.Short, health, failover, st.Reasons)
		}
	}

	b.Pass(5 * time.Minute)
	check("after a short while", "healthy", "Yes, to m2")
	b.Pass(time.Hour)
	check("after an hour", "degraded", "Yes, but only if the whole host fails")
	b.SetHealth("DB1", "b", true)
	check("once the members agree", "healthy", "Yes, to m2")
}
