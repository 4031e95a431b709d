package watchdog

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"

	"github.com/hashicorp/go-hclog"
)

// startCheck runs one check in virtual time.
func startCheck(t *testing.T, run func(context.Context, runInfo) []api.Finding) (*Watchdog, *check) {
	c := newCheck(api.FindingPostfixDown, run)
	w := &Watchdog{Interval: time.Minute, Logger: hclog.NewNullLogger(), checks: []*check{c}}
	go w.runCheckLoop(t.Context(), c)
	synctest.Wait()
	return w, c
}

// watchReports builds a report every second for the duration d and returns all
// their findings.
func watchReports(w *Watchdog, d time.Duration) (found []api.Finding) {
	for range d / time.Second {
		synctest.Sleep(time.Second)
		found = append(found, w.buildReport().Findings...)
	}
	return found
}

func TestOnlyPersistentProblemsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBroken atomic.Bool
		w, c := startCheck(t, func(context.Context, runInfo) []api.Finding {
			if isBroken.Load() {
				return newFinding(api.FindingPostfixDown, "refused")
			}
			return nil
		})

		isBroken.Store(true)
		for range 3 {
			c.rerunAfterReload()
			expect(t, "reloads during a restart", watchReports(w, 3*time.Second), "", "")
		}
		isBroken.Store(false)
		expect(t, "after the restart", watchReports(w, 5*time.Minute), "", "")

		isBroken.Store(true)
		expect(t, "a persistent failure", watchReports(w, 90*time.Second), api.FindingPostfixDown, "refused")

		isBroken.Store(false)
		watchReports(w, 25*time.Second)
		expect(t, "after the fix", w.buildReport().Findings, "", "")
	})
}

func TestHangingCheckIsAFindingAndIsNotStartedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		disk := make(chan struct{})
		w, _ := startCheck(t, func(context.Context, runInfo) []api.Finding {
			runs.Add(1)
			<-disk
			return nil
		})

		expect(t, "the check hangs", watchReports(w, 170*time.Second), api.FindingPostfixDown, "check timed out")
		if runs.Load() != 1 {
			t.Errorf("got %d runs of the hung check, want 1", runs.Load())
		}

		close(disk)
		watchReports(w, time.Minute)
		expect(t, "the check has returned", w.buildReport().Findings, "", "")
	})
}

func TestReportMergesKindsAndOmitsSecondaryFindings(t *testing.T) {
	w := &Watchdog{checks: []*check{
		{confirmed: newFinding(api.FindingPostfixBacklog, "old mail")},
		{confirmed: newFinding(api.FindingCertificateExpired, "Postfix")},
		{confirmed: newFinding(api.FindingPostfixDown, "refused")},
		{confirmed: newFinding(api.FindingCertificateExpired, "Dovecot")},
	}}
	want := slices.Concat(newFinding(api.FindingCertificateExpired, "Postfix; Dovecot"), newFinding(api.FindingPostfixDown, "refused"))
	if got := w.buildReport().Findings; !slices.Equal(got, want) {
		t.Errorf("got %v; want %v", got, want)
	}
}

func TestEachReportProbesUsersAndOneFailureIsInconclusive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const served, failed, untried = api.UsersServed, api.UsersFailed, api.UsersUntried
		tries := []api.UserService{served, failed, served, failed, failed, served}
		ctx, cancel := context.WithCancel(t.Context())

		var got []api.UserService
		w := &Watchdog{Logger: hclog.NewNullLogger(), Locate: func(context.Context) (Site, error) { return Site{}, nil }}
		w.Send = func(_ context.Context, _ string, o api.ServerRequest) error {
			if got = append(got, o.Users); len(got) == len(tries) {
				cancel()
			}
			return errors.New("no quorum")
		}
		w.reportLoop(ctx, func(context.Context) (api.UserService, error) { return tries[len(got)], errNoResponse })

		if want := []api.UserService{served, untried, served, untried, failed, served}; !slices.Equal(got, want) {
			t.Errorf("reported %q; want %q", got, want)
		}
	})
}

func TestFirstReportAfterARestartIncludesPersistentProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := startCheck(t, func(context.Context, runInfo) []api.Finding { return newFinding(api.FindingPostfixDown, "refused") })
		ctx, cancel := context.WithCancel(t.Context())

		var first api.ServerRequest
		w.Locate = func(context.Context) (Site, error) { return Site{}, nil }
		w.Send = func(_ context.Context, _ string, o api.ServerRequest) error {
			first = o
			cancel()
			return nil
		}
		w.reportLoop(ctx, func(context.Context) (api.UserService, error) { return api.UsersFailed, errNoResponse })

		expect(t, "the first report", first.Findings, api.FindingPostfixDown, "refused")
		if first.Users != api.UsersFailed {
			t.Errorf("got Users %q, want UsersFailed", first.Users)
		}
	})
}

func TestComparisonIsRepeatedSoonerWhileItFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int32
		var isBroken atomic.Bool
		comparer := &Watchdog{Interval: time.Minute, nextReport: api.ServerReport{Users: api.UsersServed}}
		comparer.Compare = func(context.Context) (api.Comparison, bool, error) {
			if runs.Add(1); isBroken.Load() {
				return api.Comparison{}, false, errNoResponse
			}
			return api.Comparison{}, true, nil
		}
		w, c := startCheck(t, (&comparisonCheck{Watchdog: comparer}).run)

		if watchReports(w, 90*time.Minute); runs.Load() != 2 {
			t.Errorf("got %d comparisons of identical servers in 90 minutes, want 2", runs.Load())
		}

		isBroken.Store(true)
		c.rerunAfterReload()
		expect(t, "no answer", watchReports(w, 12*time.Minute), api.FindingCompareFailed, "no response")
		if runs.Load() != 15 {
			t.Errorf("got %d comparisons, want 15: the earlier 2, a failure, its confirmation, and one retry a minute", runs.Load())
		}
	})
}

func TestEachPortGetsItsTurn(t *testing.T) {
	ports := []int{25, 587, 465}
	tried := slices.Concat(portsForThisRun(ports, runInfo{previousRuns: 1}), portsForThisRun(ports, runInfo{previousRuns: 2}))
	if !slices.Equal(tried, []int{587, 25, 465}) || len(portsForThisRun(ports, runInfo{previousRuns: 1, hadFindings: true})) != len(ports) {
		t.Errorf("two runs probed %v; want each port once, and all ports after a finding", tried)
	}
}

func TestShortLivedCertificateIsReportedLater(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		daysUsed, daysLeft int
		want               api.FindingKind
	}{
		{daysUsed: 60, daysLeft: 30},
		{daysUsed: 4, daysLeft: 2},
		{daysUsed: 340, daysLeft: 20},
		{daysUsed: 80, daysLeft: 10, want: api.FindingCertificateExpiring},
		{daysUsed: 91, daysLeft: -1, want: api.FindingCertificateExpired},
		{daysUsed: -1, daysLeft: 91, want: api.FindingCertificateExpired},
	} {
		o := probeResult{port: 25, certificate: &x509.Certificate{NotBefore: now.AddDate(0, 0, -c.daysUsed), NotAfter: now.AddDate(0, 0, c.daysLeft)}}
		expect(t, o.certificate.NotAfter.String(), summarize("Postfix", o.certificateFaults(now)), c.want, "Postfix on port 25")
	}
}

func TestDiskIsLowOnlyIfLittleIsFree(t *testing.T) {
	const gib = 1 << 30
	for d, want := range map[disk]api.FindingKind{
		{dir: "roomy", totalBytes: 100 * gib, freeBytes: 6 * gib}:                                  "",
		{dir: "huge", totalBytes: 4000 * gib, freeBytes: 50 * gib}:                                 "",
		{dir: "low", totalBytes: 100 * gib, freeBytes: 4 * gib}:                                    api.FindingDiskLow,
		{dir: "few inodes", totalBytes: gib, freeBytes: gib, totalInodes: 10_000, freeInodes: 400}: api.FindingDiskLow,
		{dir: "no inodes", totalBytes: gib, freeBytes: gib, totalInodes: 10_000}:                   api.FindingDiskUnusable,
		{dir: "full", totalBytes: gib, freeBytes: 4096}:                                            api.FindingDiskUnusable,
		{dir: "read-only", totalBytes: gib, freeBytes: gib, isReadOnly: true}:                      api.FindingDiskUnusable,
	} {
		expect(t, d.dir, d.findings(), want, d.dir)
	}
}
