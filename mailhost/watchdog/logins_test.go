package watchdog

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	"mailraft/mailhost/dovecot"
)

func TestOnlyALastingLoginQueueIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reportedAt []int
		var waiting int
		c := &loginCheck{kind: api.FindingLoginsQueued, countWaiting: func(context.Context) (int, int) { return waiting, waiting }}
		for _, count := range []int{3, 3, 3, 3, 900, 500, 100, 0, 900, 800, 700, 600, 500, 2} {
			waiting = count
			if hasKind(c.run(t.Context(), runInfo{}), api.FindingLoginsQueued) {
				reportedAt = append(reportedAt, count)
			}
			time.Sleep(reportInterval)
		}

		if want := []int{600, 500}; !slices.Equal(reportedAt, want) {
			t.Errorf("reported with %v clients waiting, want %v", reportedAt, want)
		}
	})
}

func TestAdmissionDoesNotHideDovecotsQueue(t *testing.T) {
	count := func(n int) func(context.Context) int { return func(context.Context) int { return n } }
	for isAdmitting, want := range map[bool][2]int{true: {120, 0}, false: {100, 20}} {
		q := loginQueues{inDovecot: count(20), inProxy: count(100), isAdmitting: func() bool { return isAdmitting }}
		_, expected := q.countExpected(t.Context())
		_, unexpected := q.countUnexpected(t.Context())
		if got := [2]int{expected, unexpected}; got != want {
			t.Errorf("admitting: %t; got %v expected and unexpected clients, want %v", isAdmitting, got, want)
		}
	}
}

func TestQueueIsReportedWhileAdmissionKeepsLosingControl(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		count := func(n int) func(context.Context) int { return func(context.Context) int { return n } }
		var isAdmitting bool
		q := loginQueues{inDovecot: count(20), inProxy: count(0), isAdmitting: func() bool { return isAdmitting }}
		queued, held := newLoginCheck(api.FindingLoginsQueued, q.countUnexpected), newLoginCheck(api.FindingLoginsHeld, q.countExpected)

		for run := range 9 {
			isAdmitting = run%3 == 0
			found := slices.Concat(queued.run(t.Context(), runInfo{}), held.run(t.Context(), runInfo{}))
			if run >= 3 && (len(found) != 1 || hasKind(found, api.FindingLoginsHeld) != isAdmitting) {
				t.Errorf("run %d, admitting: %t: found %v", run, isAdmitting, found)
			}
			time.Sleep(reportInterval)
		}
	})
}

func TestHeldClientsAreCounted(t *testing.T) {
	s := startServer(t, time.Now().AddDate(0, 0, 30))
	s.startProxy("127.0.0.1", dovecot.MovedPortOffset, "maxconn 1")
	for range 10 {
		conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", s.ports[0]))
		must(t, err)
		defer conn.Close()
	}

	eventually(t, "nine clients are waiting", func() bool { return s.countHeldClients(t.Context()) == 9 })
}
