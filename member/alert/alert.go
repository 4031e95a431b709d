// Package alert notifies administrators when the cluster becomes degraded or
// critical and when it recovers, and reports failovers and quorum outages.
// Alerts are emailed to alert-address and passed to alert-command.
//
// The leader normally decides when an alert is due, and forwards it to another
// member if it can't send it. If there's no leader, every member that notices
// sends one. Members share a record of the last alert so that a new leader
// doesn't repeat it.
//
// There are three kinds of alert, and the record tracks each separately. Health
// alerts are debounced and rate limited. Failovers are reported right away.
// Quorum outages are reported after the fact, at most once an hour.
//
// Start reading at [Alerter.Run]. The debouncing and rate limiting are in
// watch.go. [Mailer] delivers the email directly instead of queuing it, so
// alerts can be sent without a quorum.
package alert

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/files"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// Config holds an Alerter's settings and dependencies.
type Config struct {
	Self     mail.MemberID
	Hostname string
	Command  string        // alert-command, or "" if unset
	Address  func() string // returns alert-address, or "" if unset
	File     string        // path where the last alert is saved across restarts
	// Leader returns the current leader, or 0 if there is none.
	Leader func() mail.MemberID
	Status func(context.Context) api.Status
	// Failovers returns the failovers after the given time, oldest first.
	Failovers func(after mail.Time) []api.BoundaryEvent
	// Outages returns the quorum outages after the given time, newest first.
	Outages func(after mail.Time) []api.BoundaryEvent
	// LastAlerts returns the most recent alert known to each reachable member.
	LastAlerts func(context.Context) []api.Alert
	// Send delivers an email, bypassing the queue, and returns the servers'
	// replies. See Mailer.Send.
	Send func(ctx context.Context, to string, text []byte) (replies string, err error)
	// Forward calls Deliver on the other members until one succeeds, and reports
	// whether any did.
	Forward func(context.Context, *api.AlertMessage) bool
	Logger  hclog.Logger
}

// Alerter monitors the cluster status and sends alerts. Its other methods may
// be called concurrently with Run.
type Alerter struct {
	Config
	mu      sync.Mutex
	last    api.Alert              // latest known alert, merged from all members by recordLast; guarded by mu
	failure atomic.Pointer[string] // why the previous alert failed for one of this member's destinations, or nil
	unsent  atomic.Int64           // consecutive alerts that this member decided on, but that no member could send
}

// New returns an Alerter, restoring the last alert from c.File if possible.
func New(c Config) *Alerter {
	a := &Alerter{Config: c}
	text, err := os.ReadFile(c.File)
	if err == nil {
		err = json.Unmarshal(text, &a.last)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		c.Logger.Warn("cannot read the last alert; it may be repeated", "error", err)
	}
	return a
}

const (
	checkInterval = 20 * time.Second
	retryInterval = 5 * time.Minute // delay after failing to send an alert

	// SendTimeout limits how long one member spends sending an alert.
	SendTimeout = time.Minute
)

// Run checks the cluster status periodically and sends alerts until ctx is done.
func (a *Alerter) Run(ctx context.Context) {
	w := newWatch(a.Last())
	wasEnabled := a.isEnabled()
	var lastFailure time.Time // time of the last failed send
	for await.Sleep(ctx, checkInterval) {
		// Every member watches, so that frequent elections can't keep a problem
		// from being confirmed. That includes members with no destinations,
		// since another one may have an alert-command.
		st := a.Status(ctx)
		now := time.Now()
		w.observe(now, &st)
		if !a.isResponsible(ctx) {
			w.unreportedChanges = nil
			a.unsent.Store(0) // only the leader retries, so we wouldn't see a recovery
			continue
		}

		a.recordLast(w.withoutResolved(a.Last(), &st))
		if isEnabled := a.isEnabled(); isEnabled != wasEnabled {
			wasEnabled, lastFailure = isEnabled, time.Time{} // try a new destination right away
			a.unsent.Store(0)
		}
		if now.Sub(lastFailure) < retryInterval {
			continue
		}

		// Failovers and outages are past events, so they bypass the debouncing in w.
		if !a.reportFailovers(ctx, &st) || !a.reportOutages(ctx, &st) {
			lastFailure = now
			continue
		}

		if !w.isDue(now, a.Last(), &st) {
			continue
		}

		alert := w.newAlert(now, a.Last(), &st)
		alert.At = max(alert.At, a.Last().At+1) // keep times increasing, even if the previous sender's clock is ahead
		if !a.sendAlert(ctx, newMessage(&st, w.unreportedChanges), alert) {
			lastFailure = now
			continue
		}
		// isDue rate limits by the last alert's At time. It only uses lastSent
		// if At is in the future.
		w.lastSent = now
		w.unreportedChanges = nil
	}
}

// maxEventAge prevents old failovers and outages from being reported when
// alerts are first enabled.
const maxEventAge = 24 * time.Hour

// reportFailovers sends a single alert covering any failovers that haven't been
// reported yet. It returns false if sending fails.
//
// A failover is worth reporting even if service was restored within seconds,
// because an administrator usually has to switch back. That only happens
// automatically if the old server was rebooted or reverted to a snapshot. These
// alerts aren't rate limited, and don't count toward the limit on other alerts.
func (a *Alerter) reportFailovers(ctx context.Context, st *api.Status) bool {
	failovers := a.Failovers(max(a.Last().Failover, st.Time.Add(-maxEventAge)))
	if len(failovers) == 0 {
		return true
	}
	return a.sendAlert(ctx, newFailoverMessage(st, failovers), api.Alert{Failover: failovers[len(failovers)-1].Time})
}

// reportOutages sends a single alert covering any quorum outages that haven't
// been reported yet. It returns false if sending fails.
//
// The periodic status checks can miss an outage that's brief or that takes down
// every member, so outages are reported separately, after the fact. To keep a
// flaky network from causing a flood, at most one such alert is sent per
// minAlertInterval.
func (a *Alerter) reportOutages(ctx context.Context, st *api.Status) bool {
	// Outage is the time of the last outage alert, not of the outage itself, so
	// it also serves for the rate limit.
	last := a.Last().Outage
	outages := a.Outages(max(last, st.Time.Add(-maxEventAge)))
	if len(outages) == 0 || st.Time.Sub(last) < minAlertInterval {
		return true
	}
	return a.sendAlert(ctx, newOutageMessage(st, outages), api.Alert{Outage: st.Time})
}

// isResponsible reports whether it's this member's job to decide on alerts. It
// also catches up on those sent by other members, unless this member can
// neither decide on nor send one.
func (a *Alerter) isResponsible(ctx context.Context) bool {
	leader := a.Leader()
	isResponsible := leader == 0 || leader == a.Self
	if isResponsible || a.isEnabled() {
		a.recordLast(a.LastAlerts(ctx)...)
	}
	return isResponsible
}

func (a *Alerter) isEnabled() bool { return a.Address() != "" || a.Command != "" }

// Last returns the most recent alert that this member knows of, regardless of
// who sent it.
func (a *Alerter) Last() api.Alert {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.last
}

// recordLast merges alerts into a.last, and saves the result to a.File if
// anything changed.
//
// An api.Alert tracks three kinds of notification independently: health alerts
// (At, Problems and Recovery), failovers (Failover) and outages (Outage). We
// keep the latest of each.
func (a *Alerter) recordLast(alerts ...api.Alert) {
	a.mu.Lock()
	defer a.mu.Unlock()

	previous := a.last
	for _, x := range alerts {
		if x.At > a.last.At {
			a.last.At, a.last.Problems, a.last.Recovery = x.At, x.Problems, x.Recovery
		}
		a.last.Failover = max(a.last.Failover, x.Failover)
		a.last.Outage = max(a.last.Outage, x.Outage)
	}

	unchanged := a.last.At == previous.At && a.last.Failover == previous.Failover && a.last.Outage == previous.Outage
	if unchanged {
		return
	}

	text, err := json.Marshal(a.last)
	if err == nil {
		err = files.WriteFile(a.File, text)
	}
	if err != nil {
		a.Logger.Warn("cannot save the last alert; it may be repeated after a restart", "error", err)
	}
}

// sendAlert sends m from this member or, failing that, another one. If it gets
// through, sendAlert records alert, which says what m covered, and returns true.
func (a *Alerter) sendAlert(ctx context.Context, m *api.AlertMessage, alert api.Alert) bool {
	if !a.Deliver(ctx, m) && !a.Forward(ctx, m) {
		a.unsent.Add(1)
		return false
	}
	a.unsent.Store(0)
	a.recordLast(alert)
	return true
}

// maxUnsent is how many attempts in a row must fail before Check reports it.
// They're retryInterval apart, which gives the mail server time to reboot.
const maxUnsent = 3

// Check returns an error if alerts are enabled but aren't reaching anyone. Once
// that's in the status, it makes an alert due, so the attempts continue until
// one succeeds.
func (a *Alerter) Check() error {
	failure := a.failure.Load()
	if a.unsent.Load() < maxUnsent || failure == nil || !a.isEnabled() {
		return nil
	}
	return fmt.Errorf("alerts cannot be sent: %s; fix alert-address or alert-command", *failure)
}

// Deliver sends m to this member's destinations and reports whether it got
// through, meaning that the command succeeded or at least one recipient was
// accepted. Consecutive failures are only logged once.
//
// Partial success has to count. Otherwise one bad address in a group would make
// us resend the alert to the rest of the group indefinitely.
func (a *Alerter) Deliver(ctx context.Context, m *api.AlertMessage) (succeeded bool) {
	var failure *string
	for _, r := range a.send(ctx, m) {
		// A result with both an error and a reply means that some of the
		// recipients were accepted.
		succeeded = succeeded || r.Error == "" || r.Reply != ""
		if r.Error == "" {
			a.Logger.Info("alert sent", "to", r.To, "health", m.Health, "reply", r.Reply)
			continue
		}
		failure = new(r.To + ": " + strings.Join(strings.Fields(r.Error), " "))
		if a.failure.Load() == nil {
			a.Logger.Error("cannot send alert", "to", r.To, "health", m.Health, "error", r.Error)
		}
	}
	a.failure.Store(failure)
	return succeeded
}

// ErrDisabled is returned by Test if neither alert-address nor alert-command is set.
var ErrDisabled = errors.New("alerts are disabled: neither alert-address nor alert-command is set")

// Test sends a test alert containing the current status, and returns the
// message and the result for each destination. If dryRun is set, it returns the
// message without sending it. It returns ErrDisabled if there are no
// destinations.
func (a *Alerter) Test(ctx context.Context, dryRun bool) (api.AlertTest, error) {
	if !a.isEnabled() {
		return api.AlertTest{}, ErrDisabled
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

func (a *Alerter) send(ctx context.Context, m *api.AlertMessage) (results []api.AlertResult) {
	ctx, cancel := context.WithTimeout(ctx, SendTimeout)
	defer cancel()
	add := func(to, reply string, err error) {
		r := api.AlertResult{To: to, Reply: reply}
		if err != nil {
			r.Error = err.Error()
		}
		results = append(results, r)
	}

	if a.Command != "" { // run it first, since the email could use up the whole timeout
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
