package scheduler

import (
	"strings"
	"testing"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/replication"
)

// quotaWatch follows the commands that make quota usage wrong or correct it.
type quotaWatch struct {
	isBroken bool // recalculations fail
	isWrong  [2]bool
	recalcs  int
}

func (w *quotaWatch) attach(p seededPair) {
	p.service.site.HasQuotaPlugin = true
	p.interceptCommands(func(s side, c doveadm.Command) (string, error) {
		switch {
		case c.Name == "quota get":
			return "[]", nil
		case c.Name == "quota recalc" && w.isBroken:
			return "", &doveadm.Outcome{Failure: "the database is down", ExitCode: 75}
		case c.Name == "quota recalc":
			w.isWrong[s] = false
			w.recalcs++
		case strings.Contains(c.Name, "quota_ignore=yes") || c.IsHook && c.Args[0] == "archive":
			w.isWrong[s] = true
		}
		return "", nil
	})
}

func TestFailedQuotaRecalculationIsRetriedAfterARestart(t *testing.T) {
	for name, c := range map[string]struct {
		lostFiles int
		action    replication.Action
	}{
		"reseed":                   {action: replication.Reseed},
		"recovery from quarantine": {lostFiles: 2, action: replication.RecoverMissing},
		"recovery of a mass loss":  {lostFiles: 30, action: replication.RecoverMissing},
		"accepted loss":            {lostFiles: 30, action: replication.AcceptLoss},
	} {
		t.Run(name, func(t *testing.T) {
			testSeededPair(t, 40, func(p seededPair) {
				w := &quotaWatch{isBroken: true}
				w.attach(p)
				p.loseFiles(c.lostFiles)
				w.isWrong[local] = c.lostFiles > 0
				p.runRounds()

				answer := p.runRequest(c.action)
				if r := p.runRounds(); answer.Failure != "" || len(r.Failed) > 0 || !w.isWrong[peer] {
					t.Fatalf("the request failed with %q, mailboxes with %v, and the quota is %+v", answer.Failure, r.Failed, *w)
				}

				p.restartService()
				w.isBroken = false
				w.attach(p)
				for range 3 {
					p.writeTo("Work")
					p.runRound()
				}
				if w.isWrong != [2]bool{} || w.recalcs > 2 {
					t.Errorf("got %+v, want correct usage after at most one recalculation per server", *w)
				}
			})
		})
	}
}

// With an unreachable dict, only the lookup fails.
func TestSilentlyFailedQuotaRecalculationIsRetried(t *testing.T) {
	testSeededPair(t, 40, func(p seededPair) {
		p.service.site.HasQuotaPlugin, p.service.site.SharedQuotaRoots = true, []string{"quota2"}
		isReachable, recalcs := false, 0
		p.interceptCommands(func(_ side, c doveadm.Command) (string, error) {
			switch {
			case c.Name == "quota get" && !isReachable:
				return "", doveadmFailure("cannot connect to the dict")
			case c.Name == "quota get":
				return "[]", nil
			case c.Name == "quota recalc":
				t.Error("the shared root was overwritten")
			case c.Name == "-o plugin/quota2=dirsize:quota2 quota recalc" && isReachable:
				recalcs++
			}
			return "", nil
		})
		p.runRequest(replication.Reseed)
		p.expectNoAlarm(p.runRounds())

		isReachable = true
		p.writeTo("Work")
		p.runRounds()
		if recalcs == 0 {
			t.Error("the recalculation wasn't retried")
		}
	})
}
