package alert

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/mail"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/admin/api"
	ours "mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// world simulates a cluster whose problems change at given minutes. It records
// each alert along with the minute it was sent.
type world struct {
	start     time.Time
	problems  func(minute int) (health, problem string)
	leader    func(minute int) ours.MemberID
	others    []api.Alert // known to other members
	fail      bool        // the mail server doesn't respond
	partial   bool        // the address is a group with one nonexistent member
	failovers []int       // minutes at which they occur
	outages   []int       // minutes at which they end
	sent      []string
}

const self, other = ours.MemberID(1), ours.MemberID(2)

func (w *world) minute() int { return int(time.Since(w.start) / time.Minute) }

func (w *world) status(context.Context) api.Status {
	health, problem := w.problems(w.minute())
	st := api.Status{Health: health, Headline: api.Headline{Text: health}, Reasons: []string{},
		Time: ours.At(time.Now())}
	st.Boundary.Name, st.Member.Name, st.Member.Leader = "example", "m1", w.leader(w.minute())
	if problem != "" {
		st.Reasons = append(st.Reasons, problem)
		key := strings.TrimRight(problem, " 0123456789m") // without its age
		st.Problems = map[string]string{key: problem}
	}
	return st
}

func (w *world) at(minute int) ours.Time {
	return ours.At(w.start.Add(time.Duration(minute) * time.Minute))
}

func (w *world) listFailovers(after ours.Time) (list []api.BoundaryEvent) {
	for _, minute := range w.failovers {
		if minute <= w.minute() && w.at(minute) > after {
			list = append(list, api.BoundaryEvent{Time: w.at(minute), Name: "DB1", From: "a", To: "b"})
		}
	}
	return list
}

func (w *world) listOutages(after ours.Time) (list []api.BoundaryEvent) {
	for _, minute := range slices.Backward(w.outages) {
		if minute <= w.minute() && w.at(minute) > after {
			list = append(list, api.BoundaryEvent{Time: w.at(minute), Text: "Mail had stopped"})
		}
	}
	return list
}

func (w *world) send(_ context.Context, to string, text []byte) (string, error) {
	if w.fail {
		return "", errors.New("connection refused")
	}
	m, err := mail.ReadMessage(strings.NewReader(string(text)))
	if err != nil {
		return "", err
	}
	w.sent = append(w.sent, fmt.Sprintf("%d %s", w.minute(), strings.TrimPrefix(m.Header.Get("Subject"), "mailraft example: ")))
	if w.partial {
		return "250 ok", errors.New("550 no such user")
	}
	return "250 ok", nil
}

func newAlerter(t *testing.T, w *world) *Alerter {
	w.start = time.Now()
	return New(Config{Self: self, Hostname: "mx1.example.org", File: filepath.Join(t.TempDir(), "alert.json"), Address: func() string { return "ops@example.net" },
		Leader: func() ours.MemberID { return w.leader(w.minute()) }, Status: w.status, Failovers: w.listFailovers,
		Outages:    w.listOutages,
		Forward:    func(context.Context, *api.AlertMessage) bool { return false },
		LastAlerts: func(context.Context) []api.Alert { return w.others }, Send: w.send, Logger: hclog.NewNullLogger()})
}

func TestAlerts(t *testing.T) {
	down := func(from, until int) func(int) (string, string) {
		return func(minute int) (string, string) {
			if minute >= from && minute < until {
				return critical, fmt.Sprintf("m2: no answer for %dm", minute-from)
			}
			return healthy, ""
		}
	}
	flap := func(health string, period, until int) func(int) (string, string) {
		return func(minute int) (string, string) {
			if minute%period == 0 && minute < until {
				return health, "Dovecot is down"
			}
			return healthy, ""
		}
	}
	const failedOver = "DB1 has failed over to copy b."
	always := func(id ours.MemberID) func(int) ours.MemberID { return func(int) ours.MemberID { return id } }
	for _, c := range []struct {
		name string
		world
		want []string
	}{
		{"a short outage is not reported", world{problems: down(10, 11), leader: always(self)}, nil},
		{"a long outage is reported, and its end at once", world{problems: down(10, 30), leader: always(self)}, []string{"12 critical", "32 healthy"}},
		{"each failover is reported, however short the outage was", world{problems: down(10, 11), leader: always(self), failovers: []int{10, 15}},
			[]string{"10 " + failedOver, "15 " + failedOver}},
		{"a failover does not delay the alert about a problem", world{leader: always(self), failovers: []int{1},
			problems: func(int) (string, string) { return degraded, "copy a is dead" }}, []string{"1 " + failedOver, "2 degraded"}},
		{"a new leader reports only the failovers that the old one has not", world{problems: down(0, 0), failovers: []int{10, 20, 30},
			others: []api.Alert{{Failover: ours.At(time.Date(2000, 1, 1, 0, 10, 0, 0, time.UTC))}}, // virtual time begins on this day
			leader: func(minute int) ours.MemberID { return ours.MemberID(2 - min(minute/100, 1)) }}, []string{"100 2 failovers occurred."}},
		{"a short loss of the quorum is reported, and further ones an hour later",
			world{problems: down(0, 0), leader: always(self), outages: []int{10, 15, 20}},
			[]string{"10 Mail had stopped.", "70 Mail had stopped."}},
		{"a failover of last week is not reported", world{problems: down(0, 0), leader: always(self), failovers: []int{-10000}}, nil},
		{"an outage of hours is reported once", world{problems: down(10, 500), leader: always(self)}, []string{"12 critical", "502 healthy"}},
		{"a critical problem that keeps flapping is reported", world{leader: always(self), problems: flap(critical, 2, 100)},
			[]string{"10 critical", "101 healthy"}},
		{"and so is one that returns every ten minutes", world{leader: always(self), problems: flap(critical, 10, 55)},
			[]string{"50 critical", "53 healthy"}},
		{"a lesser one is not", world{leader: always(self), problems: flap(degraded, 2, 600)}, nil},
		{"nor are three reboots in turn", world{leader: always(self), problems: flap(critical, 3, 9)}, nil},
		{"nor is a reboot every hour", world{leader: always(self), problems: flap(critical, 60, 600)}, nil},
		{"a critical problem is reported at once after a smaller one", world{leader: always(self), problems: func(minute int) (string, string) {
			if minute < 20 {
				return degraded, "m2: its certificate expires"
			}
			return critical, "no quorum"
		}}, []string{"2 degraded", "22 critical"}},
		{"another problem is reported an hour later", world{leader: always(self), problems: func(minute int) (string, string) {
			if minute < 20 {
				return degraded, "m2: its certificate expires"
			}
			return degraded, "m3: no answer for 3m"
		}}, []string{"2 degraded", "62 degraded"}},
		{"a problem recurs while the cluster stays degraded", world{leader: always(self), problems: func(minute int) (string, string) {
			if minute < 10 || minute >= 300 {
				return degraded, "m2 is down"
			}
			return degraded, ""
		}}, []string{"2 degraded", "302 degraded"}},
		{"repeated outages delay the news of a recovery", world{leader: always(self), problems: func(minute int) (string, string) {
			return down(minute/10*10, min(minute/10*10+5, 50))(minute)
		}}, []string{"2 critical", "7 healthy", "12 critical", "67 healthy"}},
		{"the other members leave it to the leader", world{problems: down(10, 400), leader: always(other)}, nil},
		{"without a leader, each member reports", world{problems: down(10, 400), leader: always(0)}, []string{"12 critical", "402 healthy"}},
		{"a new leader does not repeat the alert", world{problems: down(10, 200), others: []api.Alert{{At: 1, Problems: []string{critical, degraded, "m2: no answer for"}}},
			leader: func(minute int) ours.MemberID { return ours.MemberID(2 - min(minute/100, 1)) }}, []string{"202 healthy"}},
		{"a member whose clock is ahead has sent the last alert", world{problems: down(10, 400), leader: always(self), others: []api.Alert{{At: ours.At(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC))}}},
			[]string{"12 critical", "402 healthy"}},
		{"a member of a group does not exist", world{problems: down(10, 400), leader: always(self), partial: true}, []string{"12 critical", "402 healthy"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := c.world
				a := newAlerter(t, &w)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Hour)
				defer cancel()
				a.Run(ctx)
				if !slices.Equal(w.sent, c.want) {
					t.Errorf("got %q, want %q", w.sent, c.want)
				}
			})
		})
	}
}

// An alert is retried while the mail server isn't responding, and isn't sent
// again after a restart.
func TestAlertIsRetriedAndNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := world{fail: true, failovers: []int{1}, leader: func(int) ours.MemberID { return self }, problems: func(int) (string, string) { return degraded, "a" }}
		a := newAlerter(t, &w)
		run := func(a *Alerter) {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
			defer cancel()
			a.Run(ctx)
		}
		run(a)
		if a.Last().At != 0 {
			t.Errorf("recorded an alert that was not sent: %v", a.Last())
		}
		if err := a.Check(); err == nil || !strings.Contains(err.Error(), "ops@example.net: connection refused") {
			t.Errorf("got fault %v", err)
		}
		w.fail = false
		run(a)
		if err := a.Check(); err != nil {
			t.Errorf("still reported: %v", err)
		}
		run(New(a.Config))
		if len(w.sent) != 2 {
			t.Errorf("sent %q, want one alert about the failover and one about the problem", w.sent)
		}
	})
}

// The mail server for alerts may be the one that's rebooting.
func TestBriefFailureToSendIsNotAFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := world{fail: true, leader: func(int) ours.MemberID { return self }, problems: func(int) (string, string) { return degraded, "a" }}
		a := newAlerter(t, &w)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		a.Run(ctx)
		if err := a.Check(); err != nil {
			t.Error(err)
		}
	})
}

func TestProblemThatGetsWorseIsReportedAgain(t *testing.T) {
	w := newWatch(api.Alert{})
	var last api.Alert
	now := time.Unix(1e9, 0)
	for _, step := range []struct {
		text   string
		levels []string
		want   string // the alert's changes, or "" if none is due
	}{
		{"2 mailboxes", []string{"2"}, "new: 2 mailboxes"},
		{"3 mailboxes", []string{"2"}, ""},
		{"9 mailboxes", []string{"2", "4", "8"}, "worse: 9 mailboxes"},
		{"1 mailbox", nil, ""},
		{"4 mailboxes", []string{"2", "4"}, "worse: 4 mailboxes"},
	} {
		st := api.Status{Health: degraded, Problems: map[string]string{"stuck": step.text}}
		st.Member.Leader = self
		for _, level := range step.levels {
			st.Problems[api.LevelKey("stuck", level)] = step.text
		}
		for range 2 {
			now = now.Add(time.Hour)
			w.observe(now, &st)
		}
		last = w.withoutResolved(last, &st)

		got := ""
		if w.isDue(now, last, &st) {
			_, got, _ = strings.Cut(strings.Join(w.unreportedChanges, "\n"), " ") // without the time
			last, w.unreportedChanges = w.newAlert(now, last, &st), nil
		}
		if got != step.want {
			t.Errorf("%s: got %q, want %q", step.text, got, step.want)
		}
	}
}

// Without a leader, a member can't tell whether other members' problems have
// been resolved.
func TestProblemsAreNotClearedWithoutLeader(t *testing.T) {
	w := newWatch(api.Alert{Problems: []string{degraded, "m2: no answer for"}})
	st := api.Status{Health: critical, Headline: api.Headline{Text: "Mail has stopped."}, Problems: map[string]string{"no quorum": "no quorum: there is no leader"}}
	for minute := range 10 {
		w.observe(time.Unix(int64(60*minute), 0), &st)
	}
	got := slices.Sorted(maps.Keys(w.confirmed))
	if want := []string{critical, degraded, "m2: no answer for", noLeader}; len(w.unreportedChanges) > 0 || !slices.Equal(got, want) {
		t.Errorf("got problems %q and changes %q, want four problems and no changes", got, w.unreportedChanges)
	}
}

func TestMessage(t *testing.T) {
	st := api.Status{Health: critical, Headline: api.Headline{Text: "Mail has stopped."}, Reasons: []string{"m2: no answer for 3m; see: mailraft boundary members"}}
	st.Boundary.Name, st.Member.Name = "example", "m1"
	st.Members = []api.MemberInfo{{Name: "m1", State: "up"}, {Name: "m2", State: "down", UnreachableFor: 1}, {Name: "m3", State: "down", UnreachableFor: 1}}
	m := newMessage(&st, []string{"12:00 new: m2"})
	text, err := encode(m, "mx1.example.org", "ops@example.net", time.Unix(0, 0))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"Date: ", "Message-Id: <", "Auto-Submitted: auto-generated\r\n", "To: <ops@example.net>\r\n", "From: mailraft <MAILER-DAEMON@mx1.example.org>\r\n",
		"Subject: mailraft example: Mail has stopped.\r\n", "\r\n\r\nMail has stopped.\r\n", "Cluster example is critical: ", "see: mailraft boundary members", "which cannot reach m2 and m3.", "12:00 new: m2"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}

func TestSubjectDoesNotRepeatProgramName(t *testing.T) {
	st := api.Status{Headline: api.Headline{Text: "Mail flows."}}
	st.Boundary.Name = "mailraft"
	if got := newMessage(&st, nil).Subject; got != "mailraft: Mail flows." {
		t.Error(got)
	}
}

func TestCommand(t *testing.T) {
	m := &api.AlertMessage{Health: critical, Subject: "it's $(down)", Boundary: "example", Member: "m1", Text: "the text\n"}
	for _, c := range []struct{ command, output, err string }{
		{`echo "$MAILRAFT_HEALTH|$MAILRAFT_SUBJECT|$MAILRAFT_BOUNDARY|$MAILRAFT_MEMBER"; cat`, "critical|it's $(down)|example|m1\nthe text", ""},
		{"sleep 3 & echo started", "started", ""},
		{"echo no network >&2; exit 3", "", "exit status 3: no network"},
		{"seq 9999; sleep 60", "", ""},
	} {
		limit := commandTimeout
		if strings.Contains(c.command, "sleep 60") {
			limit = time.Second
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		output, err := runCommand(ctx, c.command, m)
		cancel()
		if strings.Contains(c.command, "sleep 60") {
			if err == nil || !strings.Contains(err.Error(), "timed out") || len(output) > maxOutput {
				t.Errorf("%s: %d bytes, %v", c.command, len(output), err)
			}
			continue
		}
		if output != c.output || (err == nil) != (c.err == "") || err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got %q, %v", c.command, output, err)
		}
	}
}

func TestFailoverAlertMentionsFailback(t *testing.T) {
	for want, d := range map[string]api.Database{
		"It will not switch back automatically.":      {Name: "DB1", Active: "b"},
		"It may switch back to copy a automatically.": {Name: "DB1", Active: "b", FailbackCopy: "a"},
		"It has since switched to copy a.":            {Name: "DB1", Active: "a"},
	} {
		st := &api.Status{Databases: []api.Database{d}}
		m := newFailoverMessage(st, []api.BoundaryEvent{{Name: "DB1", From: "a", To: "b"}})
		if !strings.Contains(m.Text, want) {
			t.Errorf("want %q in:\n%s", want, m.Text)
		}
	}
}
