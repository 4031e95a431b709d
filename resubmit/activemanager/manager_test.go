package activemanager

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"mailraft/internal/mail"
	"mailraft/internal/pressure"
)

const noOther = "no other copy can be activated "

// failoverTest describes a sequence of events affecting a database's copies,
// and how the Manager should respond. Copy a starts out active.
type failoverTest struct {
	name      string
	copies    []Copy // in addition to a
	events    func(b *testBoundary)
	activated string
	stuck     string // why failover is blocked at the end, if it is
}

var deadCopyTests = []failoverTest{
	{"all copies are healthy", copies("b"), func(*testBoundary) { sleep(time.Hour) }, "", ""},
	{"the active copy dies", copies("b"), func(b *testBoundary) {
		sleep(time.Minute)
		b.stop("a")
		sleep(time.Minute)
	}, "1m35s a>b", ""},
	{"the active copy fails for less than failover-after", copies("b"), func(b *testBoundary) {
		for range 20 {
			sleep(time.Minute)
			b.stop("a")
			sleep(failoverAfter - 2*time.Second)
			b.restart("a")
		}
	}, "", ""},
	{"the active copy fails again and again", copies("b"), func(b *testBoundary) {
		for range 100 {
			b.stop("a")
			sleep(7 * time.Second)
			b.restart("a")
			sleep(3 * time.Second)
		}
	}, "", ""},
	{"the active copy serves no user", copies("b", "c"), func(b *testBoundary) {
		sleep(time.Minute)
		b.set(func(d *Database) {
			d.ServingCopy = "c"
			b.onActivate = func(d *Database) { d.ServingCopy = "" }
		})
		sleep(time.Minute)
	}, "1m0s a>c", ""},
	{"the active server is reverted", copies("b", "c"), func(b *testBoundary) {
		sleep(time.Minute)
		b.set(func(d *Database) {
			d.copy("c").CanReplaceReverted = true
			b.onActivate = func(d *Database) { d.copy("c").CanReplaceReverted = false }
		})
		sleep(time.Minute)
	}, "1m0s a>c", ""},
	{"a revert with a suspended standby", []Copy{{Name: "b", CanReplaceReverted: true, Suspended: true}}, func(*testBoundary) {
		sleep(time.Hour)
	}, "", ""},
	{"a revert with a standby that has just started", []Copy{{Name: "b", CanReplaceReverted: true}}, func(*testBoundary) {
		sleep(failoverAfter / 2)
	}, "", ""},
	{"a revert without an intact standby", copies("b"), func(b *testBoundary) {
		pause(b)
		sleep(time.Hour)
	}, "1m0s a>a", ""},
	{"a revert while activation is suspended", []Copy{{Name: "b", CanReplaceReverted: true}}, func(b *testBoundary) {
		b.set(func(d *Database) { d.Suspended = true })
		pause(b)
		sleep(time.Hour)
	}, "1m0s a>a", ""},
	{"a revert with a standby that is late", copies("b"), func(b *testBoundary) {
		pause(b)
		sleep(2 * time.Minute)
		b.set(func(d *Database) { d.copy("b").CanReplaceReverted = true })
		sleep(time.Hour)
	}, "1m0s a>a, 2m0s a>b", ""},
	{"only an unseeded copy serves users", []Copy{{Name: "b", IsUnusable: true, Fault: "b is not seeded"}}, func(b *testBoundary) {
		b.set(func(d *Database) { d.ServingCopy = "b" })
		sleep(time.Hour)
	}, "", noOther + "b is not seeded"},
	{"the active copy gets another address", copies("b"), func(b *testBoundary) {
		b.stop("a")
		sleep(failoverAfter - 2*time.Second)
		b.set(func(d *Database) { d.copy("a").Addr = "lmtp://elsewhere" })
		b.restart("a")
		sleep(time.Hour)
	}, "", ""},
	{"copies die one after the other", copies("b", "c"), func(b *testBoundary) {
		for range 6 {
			b.stop(b.State().Databases[0].Active)
			sleep(10 * time.Minute)
			b.restart("a", "b", "c")
			sleep(10 * time.Minute)
		}
	}, "35s a>b, 20m35s b>a, 40m35s a>b, 1h0m35s b>a, 1h20m35s a>b, 1h40m35s b>a", ""},
	{"copies die shortly after their activation", copies("b", "c"), func(b *testBoundary) {
		b.stop("a")
		sleep(time.Minute)
		b.stop("b")
		sleep(29 * time.Second)
		b.checkActivations("35s a>b")
		sleep(time.Minute)
		b.restart("a")
		b.stop("c")
		sleep(time.Minute)
	}, "35s a>b, 1m35s b>c, 3m0s c>a", ""},
}

// pause simulates the state machine's response to a revert of the active server.
func pause(b *testBoundary) {
	b.set(func(d *Database) {
		d.PausedUntil = b.now().Add(2 * failoverAfter)
		b.onActivate = func(d *Database) {
			if d.PausedUntil == 0 {
				d.copy("b").CanReplaceReverted = false
			}
			d.PausedUntil = 0
		}
	})
}

// loseHost simulates the death of the active copy's host. The members keep
// voting the copy healthy, as they would until their probes time out.
func loseHost(b *testBoundary) {
	b.set(func(d *Database) {
		d.IsHostDead, d.copy(d.Active).IsHostSilent, d.copy(d.Active).WasInSync = true, true, false
	})
	sleep(time.Second)
}

var deadHostTests = []failoverTest{
	{"two hosts die in a row", []Copy{{Name: "b", WasInSync: true}, {Name: "c", WasInSync: true}}, func(b *testBoundary) {
		sleep(time.Minute)
		loseHost(b)
		loseHost(b)
		if b.State().Databases[0].copy("a").Healthy {
			b.t.Error("stale votes marked the copy on the dead host as healthy")
		}
	}, "1m0s a>b, 1m1s b>c", ""},
	{"a host dies, and only the last copy was in sync", []Copy{{Name: "b"}, {Name: "c", WasInSync: true}}, func(b *testBoundary) {
		sleep(time.Minute)
		loseHost(b)
	}, "1m0s a>c", ""},
	{"a host dies while the other copy restarts", []Copy{{Name: "b", WasInSync: true}}, func(b *testBoundary) {
		sleep(time.Minute)
		b.setHealth("b", false, 2)
		sleep(5 * time.Second)
		loseHost(b)
	}, "", ""},
	{"a host reboots beside an impaired copy", []Copy{{Name: "b", WasInSync: true}}, func(b *testBoundary) {
		sleep(time.Minute)
		b.set(func(d *Database) { d.RebootDeadline = 1 })
		loseHost(b)
		sleep(time.Minute - time.Second)
		b.set(func(d *Database) { d.RebootDeadline = 0 })
		sleep(time.Second)
	}, "2m0s a>b", ""},
	{"a copy is healthy as soon as it answers after its reboot", copies("b"), func(b *testBoundary) {
		b.stop("b")
		sleep(time.Minute)
		b.set(func(d *Database) { d.copy("b").HasBooted = true })
		b.restart("b")
		sleep(2 * ProbeInterval(failoverAfter))
		if !b.State().Databases[0].copy("b").Healthy {
			b.t.Error("copy is still recorded as dead after its reboot")
		}
	}, "", ""},
	{"a host dies, and the other copy may be empty", []Copy{{Name: "b", WasInSync: true, IsUnusable: true}}, func(b *testBoundary) {
		sleep(time.Minute)
		loseHost(b)
	}, "", ""},
}

var majorityTests = []failoverTest{
	{"one member alone finds everything dead", copies("b"), func(b *testBoundary) {
		b.setHealth("a", false, 2)
		b.setHealth("b", false, 2)
		sleep(time.Hour)
	}, "", ""},
	{"the leader alone finds everything dead", copies("b"), func(b *testBoundary) {
		b.setHealth("a", false, 1)
		b.setHealth("b", false, 1)
		sleep(time.Hour)
	}, "", ""},
	{"two of three members find it dead", copies("b"), func(b *testBoundary) {
		sleep(time.Minute)
		b.setHealth("a", false, 2, 3)
		sleep(time.Minute)
	}, "1m35s a>b", ""},
	{"one member finds it dead, another does not report", copies("b"), func(b *testBoundary) {
		b.setHealth("a", false, 1)
		b.set(func(*Database) { b.silent[3] = true })
		sleep(time.Hour)
	}, "", ""},
	{"changing majorities find it dead for a short time", copies("b"), func(b *testBoundary) {
		for range 20 {
			b.setHealth("a", false, 1, 2)
			b.setHealth("a", true, 3)
			sleep(failoverAfter - 10*time.Second)
			b.setHealth("a", true, 1)
			b.setHealth("a", false, 2, 3)
			sleep(failoverAfter - 10*time.Second)
			b.setHealth("a", true, 2)
			b.setHealth("a", false, 3, 1)
			sleep(failoverAfter - 10*time.Second)
			b.setHealth("a", true, 3)
		}
	}, "", ""},
}

var otherCopyTests = []failoverTest{
	{"there is no other copy", nil, func(b *testBoundary) {
		b.stop("a")
		sleep(time.Hour)
	}, "", "the database has no other copy"},
	{"the other copy is dead too", copies("b"), func(b *testBoundary) {
		b.stop("a", "b")
		sleep(time.Hour)
	}, "", noOther + "b: not responding: " + probeError},
	{"the other copy was never probed", copies("b"), func(b *testBoundary) {
		for _, v := range b.voters {
			delete(b.views[v], "b")
		}
		b.stop("a")
		sleep(time.Hour)
	}, "", noOther + "b: not yet checked by any member"},
	{"the other copy fails again and again", copies("b"), func(b *testBoundary) {
		b.stop("a")
		for range 100 {
			b.stop("b")
			sleep(10 * time.Second)
			b.restart("b")
			sleep(20 * time.Second)
		}
	}, "", noOther + "b: not yet healthy for long enough"},
	{"all copies are dead, then another one returns", copies("b", "c"), func(b *testBoundary) {
		b.stop("a", "b", "c")
		sleep(10 * time.Minute)
		b.restart("c")
		sleep(failoverAfter - time.Second)
		b.checkActivations("")
		sleep(10 * time.Second)
	}, "10m35s a>c", ""},
	{"all copies are dead, then the active one returns", copies("b"), func(b *testBoundary) {
		b.stop("a", "b")
		sleep(10 * time.Minute)
		b.restart("a")
		sleep(time.Minute)
		b.restart("b")
		sleep(time.Hour)
	}, "", ""},
	{"the first copy that is healthy is activated", copies("d", "c", "b"), func(b *testBoundary) {
		b.stop("a", "d")
		sleep(time.Minute)
	}, "35s a>c", ""},
}

var operatorTests = []failoverTest{
	{"automatic activation is suspended", copies("b"), func(b *testBoundary) {
		b.set(func(d *Database) { d.Suspended = true })
		b.stop("a")
		sleep(time.Hour)
	}, "", "automatic activation is suspended"},
	{"it is suspended, then resumed", copies("b"), func(b *testBoundary) {
		b.set(func(d *Database) { d.Suspended = true })
		b.stop("a")
		sleep(time.Hour)
		b.set(func(d *Database) { d.Suspended = false })
		sleep(time.Second)
	}, "1h0m0s a>b", ""},
	{"it is suspended for one copy", copies("b", "c"), func(b *testBoundary) {
		b.set(func(d *Database) { d.copy("b").Suspended = true })
		b.stop("a")
		sleep(time.Minute)
		b.stop("c")
		sleep(time.Hour)
	}, "35s a>c", noOther + "a: not responding: " + probeError + "; b: automatic activation is suspended"},
	{"an operator activates another copy first", copies("b", "c"), func(b *testBoundary) {
		b.set(func(*Database) {
			b.onActivate = func(d *Database) {
				b.onActivate = nil
				d.Active, d.Activation, d.ActivatedAt = "c", 2, b.now()
			}
		})
		b.stop("a")
		sleep(time.Hour)
	}, "", ""},
	{"an operator activates the dead copy again", copies("b"), func(b *testBoundary) {
		b.set(func(d *Database) { d.Suspended = true })
		b.stop("a")
		sleep(time.Hour)
		b.set(func(d *Database) { d.Suspended, d.Activation, d.ActivatedAt = false, 2, b.now() })
		sleep(time.Hour)
	}, "1h0m30s a>b", ""}, // the copy gets failover-after to start up
	{"the state refuses the activation", copies("b"), func(b *testBoundary) {
		attempts := 0
		b.set(func(*Database) {
			b.onActivate, b.activateErr = func(*Database) { attempts++ }, mail.Replyf(550, "5.5.0", "not this one")
		})
		b.stop("a")
		sleep(failoverAfter + time.Minute)
		b.set(func(*Database) {
			if attempts < 10 || attempts > 13 {
				b.t.Errorf("got %d attempts in a minute, want 10 to 13", attempts)
			}
		})
	}, "", "the activation was rejected 550 5.5.0 not this one"},
}

func TestFailover(t *testing.T) {
	tests := slices.Concat(deadCopyTests, deadHostTests)
	if !testing.Short() {
		tests = slices.Concat(tests, majorityTests, otherCopyTests, operatorTests)
	}

	for _, c := range tests {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBoundary(t, c.copies...)
				b.lead(t)
				c.events(b)
				b.checkActivations(c.activated)
				if got := b.stuck(); got != c.stuck {
					t.Errorf("stuck reason = %q, want %q", got, c.stuck)
				}
			})
		})
	}
}

// Votes cast under the previous leader may be stale, so they must not count.
func TestNewLeaderRestartsFailoverTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, copies("b")...)
		endTerm := b.lead(t)
		sleep(time.Minute)
		b.stop("a")
		sleep(failoverAfter - time.Second)
		endTerm()
		b.lead(t)
		sleep(failoverAfter - time.Second)
		b.checkActivations("")
		sleep(2 * time.Second)
		b.checkActivations("1m59s a>b")
	})
}

func TestManagerThatDoesNotLeadKeepsNoVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, copies("b")...)
		endTerm := b.lead(t)
		endTerm()
		if len(b.manager.votes) != 0 {
			t.Error("votes were kept after the term ended")
		}
		b.manager.RecordReport(2, []Finding{{Database: "DB1", Copy: "a"}}, pressure.Pressure{})
		if len(b.manager.votes) != 0 {
			t.Error("a report was recorded after the term ended")
		}
	})
}

func TestDeclaredVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t, copies("b")...)
		b.lead(t)
		sleep(3*time.Minute + time.Second)
		if got := strings.Join(b.takeDeclared(), ", "); got != "0s a true , 0s b true , again a, again b, again a, again b, again a, again b" {
			t.Errorf("unexpected verdicts for healthy copies: %s", got)
		}
		b.stop("b")
		sleep(10 * time.Minute)
		b.restart("b")
		sleep(failoverAfter)
		got := slices.DeleteFunc(b.takeDeclared(), func(s string) bool { return s == "again a" })
		if !slices.Equal(got, []string{"3m35s b false " + probeError}) {
			t.Errorf("verdicts for a dead copy = %q, want one unhealthy verdict", got)
		}
		sleep(6 * time.Second)
		if got := b.takeDeclared(); len(got) != 1 || !strings.HasSuffix(got[0], "b true ") {
			t.Errorf("verdicts for a recovered copy = %q, want one healthy verdict", got)
		}
	})
}

func TestStuckDatabaseIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		b := newTestBoundary(t)
		b.log = hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Info})
		b.lead(t)
		b.stop("a")
		sleep(time.Hour)
		if n := strings.Count(log.String(), "failover is blocked"); n != 1 {
			t.Errorf("logged %d times, want 1: %s", n, log.String())
		}
		list := b.manager.Stuck()
		if len(list) != 1 {
			t.Fatalf("Stuck() = %+v, want one database", list)
		}
		if d := time.Since(list[0].Since); d < 59*time.Minute {
			t.Errorf("stuck for %s, want at least 59m", d)
		}
	})
}

func TestRemovedDatabaseIsNotStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoundary(t)
		b.lead(t)
		b.stop("a")
		sleep(time.Hour)
		b.mu.Lock()
		b.state.Databases = nil
		b.mu.Unlock()
		sleep(time.Minute)
		if list := b.manager.Stuck(); len(list) != 0 {
			t.Errorf("Stuck() = %+v, want none", list)
		}
	})
}
