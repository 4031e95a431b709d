// Package alert tells administrators when the boundary becomes degraded or critical, and when
// it is healthy again. It also reports each failover and each lost quorum.
// It sends a mail to alert-address, and runs alert-command.
//
// The mail does not pass through the queue, so it also arrives without a quorum. The leader
// reports, or without a leader each member that notices it. The members tell each other what
// was reported last, so that another leader does not repeat it.
package alert

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/files"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// Config has what an Alerter needs of the member.
type Config struct {
	Self     mail.MemberID
	Hostname string
	Command  string        // the setting alert-command; may be empty
	Address  func() string // the parameter alert-address; may be empty
	File     string        // keeps the last alert while the member is not running
	// Leader returns the leader, or 0 if there is none.
	Leader func() mail.MemberID
	Status func(context.Context) api.Status
	// Failovers returns the automatic activations after a time, oldest first.
	Failovers func(after mail.Time) []api.BoundaryEvent
	// Outages returns the events about a lost quorum after a time, newest first.
	Outages func(after mail.Time) []api.BoundaryEvent
	// LastAlerts returns the last alerts that the members know.
	LastAlerts func(context.Context) []api.Alert
	// Send delivers a mail without the queue, and returns the replies of the servers.
	Send   func(ctx context.Context, to string, text []byte) (replies string, err error)
	Logger hclog.Logger
}

// Alerter sends alerts.
type Alerter struct {
	Config
	mu      sync.Mutex
	last    api.Alert // of any member
	failing bool      // the last alert could not be sent everywhere
}

// New returns an Alerter that knows the last alert from before the start.
func New(c Config) *Alerter {
	a := &Alerter{Config: c}
	text, err := os.ReadFile(c.File)
	if err == nil {
		err = json.Unmarshal(text, &a.last)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		c.Logger.Warn("cannot read the last alert; it may be sent again", "error", err)
	}
	return a
}

const (
	checkInterval = 20 * time.Second
	retryInterval = 5 * time.Minute // after an alert that could not be sent
	sendTimeout   = time.Minute
)

// Run sends alerts until ctx ends.
func (a *Alerter) Run(ctx context.Context) {
	var w *watch         // nil while another member is responsible
	var failed time.Time // when an alert could not be sent last
	for await.Sleep(ctx, checkInterval) {
		if !a.isResponsible(ctx) {
			w = nil
			continue
		}
		if w == nil {
			w = newWatch(a.Last())
		}

		st := a.Status(ctx)
		now := time.Now()
		w.observe(now, &st)
		if now.Sub(failed) < retryInterval {
			continue
		}

		// Failovers and outages are reported at once. Other problems only when they have lasted (watch.go).
		if !a.reportFailovers(ctx, &st) || !a.reportOutages(ctx, &st) {
			failed = now
			continue
		}

		if !w.isDue(now, a.Last(), &st) {
			continue
		}

		alert := w.newAlert(now)
		alert.At = max(alert.At, a.Last().At+1) // later than that of a member whose clock is ahead
		if !a.sendAlert(ctx, newMessage(&st, w.changes), alert) {
			failed = now
			continue
		}
		w.sent = now
		w.changes = nil
	}
}

// eventAgeMax keeps old failovers and outages from being reported when alerts are switched on.
const eventAgeMax = 24 * time.Hour

// reportFailovers sends one alert about all failovers that no member has reported. It returns false
// if that fails. A failover is never undone, so it is reported even if it has ended an outage within
// seconds. This alert does not count for alertInterval.
func (a *Alerter) reportFailovers(ctx context.Context, st *api.Status) bool {
	failovers := a.Failovers(max(a.Last().Failover, st.Time.Add(-eventAgeMax)))
	if len(failovers) == 0 {
		return true
	}
	return a.sendAlert(ctx, newFailoverMessage(st, failovers), api.Alert{Failover: failovers[len(failovers)-1].Time})
}

// reportOutages sends one alert about all outages that no member has reported. It returns false if that fails.
// An outage may end before the watch counts it, or stop all members. So that an unreliable network does not
// cause many alerts, the next outage is reported only after alertInterval.
func (a *Alerter) reportOutages(ctx context.Context, st *api.Status) bool {
	last := a.Last().Outage
	outages := a.Outages(max(last, st.Time.Add(-eventAgeMax)))
	if len(outages) == 0 || st.Time.Sub(last) < alertInterval {
		return true
	}
	return a.sendAlert(ctx, newOutageMessage(st, outages), api.Alert{Outage: st.Time})
}

// isResponsible reports whether this member sends the alerts, if there is a place to send them to.
// It also records what other members have sent.
func (a *Alerter) isResponsible(ctx context.Context) bool {
	if a.Address() == "" && a.Command == "" {
		return false
	}
	a.recordLast(a.LastAlerts(ctx)...)
	leader := a.Leader()
	return leader == 0 || leader == a.Self
}

// Last returns the last alert of any member, as far as this one knows.
func (a *Alerter) Last() api.Alert {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.last
}

// recordLast records the latest of these alerts, and the latest failover and outage that they have reported.
func (a *Alerter) recordLast(alerts ...api.Alert) {
	a.mu.Lock()
	defer a.mu.Unlock()

	known := a.last
	for _, x := range alerts {
		if x.At > a.last.At {
			a.last.At, a.last.Problems = x.At, x.Problems
		}
		a.last.Failover = max(a.last.Failover, x.Failover)
		a.last.Outage = max(a.last.Outage, x.Outage)
	}

	isUnchanged := a.last.At == known.At && a.last.Failover == known.Failover && a.last.Outage == known.Outage
	if isUnchanged {
		return
	}

	text, err := json.Marshal(a.last)
	if err == nil {
		err = files.WriteFile(a.File, text)
	}
	if err != nil {
		a.Logger.Warn("cannot save the last alert; it may be sent again after a restart", "error", err)
	}
}

// sendAlert sends an alert, and returns true if the command succeeded or a server has accepted the mail for any
// recipient. One success is enough, because otherwise one wrong address in a group would cause the rest of the
// group to get the mail again and again. After a success, sendAlert records the alert as the last one.
// Repeated failures are logged only once.
func (a *Alerter) sendAlert(ctx context.Context, m *api.AlertMessage, alert api.Alert) (succeeded bool) {
	failing := false
	for _, r := range a.send(ctx, m) {
		// A result with both an error and a reply is a mail that only some recipients got.
		succeeded = succeeded || r.Error == "" || r.Reply != ""
		if r.Error == "" {
			a.Logger.Info("alert sent", "to", r.To, "health", m.Health, "reply", r.Reply)
			continue
		}
		failing = true
		if !a.failing {
			a.Logger.Error("cannot send alert", "to", r.To, "health", m.Health, "error", r.Error)
		}
	}
	a.failing = failing
	if succeeded {
		a.recordLast(alert)
	}
	return succeeded
}

// ErrNowhere means that neither alert-address nor alert-command is set.
var ErrNowhere = errors.New("alerts are disabled: neither alert-address nor alert-command is set")

// Test sends a test alert with the present status, and returns the results. For a dry run, it
// only returns the text.
func (a *Alerter) Test(ctx context.Context, dryRun bool) (api.AlertTest, error) {
	if a.Address() == "" && a.Command == "" {
		return api.AlertTest{}, ErrNowhere
	}
	st := a.Status(ctx)
	m := newMessage(&st, nil)
	m.Subject = "Test: " + m.Subject
	t := api.AlertTest{AlertMessage: *m, Results: []api.AlertResult{}}
	if !dryRun {
		t.Results = a.send(ctx, m)
	}
	return t, nil
}

// send sends an alert to the address and to the command, if they are set.
func (a *Alerter) send(ctx context.Context, m *api.AlertMessage) (results []api.AlertResult) {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	add := func(to, reply string, err error) {
		r := api.AlertResult{To: to, Reply: reply}
		if err != nil {
			r.Error = err.Error()
		}
		results = append(results, r)
	}

	if a.Command != "" { // first, because the mail may take all the time
		reply, err := runCommand(ctx, a.Command, m)
		add("alert-command", reply, err)
	}

	if to := a.Address(); to != "" {
		reply := ""
		text, err := encode(m, a.Hostname, to, time.Now())
		if err == nil {
			reply, err = a.Send(ctx, to, text)
		}
		add(to, reply, err)
	}
	return results
}
