package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/command"
	"mailraft/fsm/failover"
	"mailraft/fsm/safetynet"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// activateCopy handles an administrator's request to make a copy of a mailbox
// database the active one. The copy may be missing recent mail, so the
// activation also creates a resubmit request.
//
// Naming the copy that's already active can instead cancel a failback. Suppose
// that a reboot has moved users from copy a to copy b, and they're due to be
// moved back. Activating b without req.DataThrough keeps them on b, and nothing
// is resubmitted. With req.DataThrough, naming the active copy means that it
// has been restored from a backup, so mail is resubmitted as usual.
func activateCopy(c *call, req api.ActivateRequest) (api.Activation, error) {
	if err := c.openCaughtUpView(); err != nil {
		return api.Activation{}, err
	}
	resp, activate, err := planActivation(c, req)
	if err != nil || req.DryRun {
		return resp, err
	}
	if resp.CancelsFailback {
		item := api.ChangeItem{Kind: ops.Database, Name: resp.Database, Action: ops.Set, To: "failback copy " + resp.Copy}
		result, err := c.propose(command.KindActivate, activate, item)
		resp.Index = result.Index
		return resp, err
	}

	// If the active copy is healthy, and the service that replicates it to the
	// new one takes part in switchovers, wait for it to bring the new copy up
	// to date first. That can make the planned resp.Start out of date, so
	// commitActivation replaces it.
	if err := c.prepareSwitchover(activate, urgency{isForced: req.Force}); err != nil {
		return resp, err
	}
	err = c.commitActivation(&resp, activate)
	return resp, err
}

// planActivation validates an activation and returns the response and the
// command to propose. For a dry run, the response also includes the plan for
// the resubmit request. The response is only a prediction, since the state
// machine repeats the calculation when it applies the command.
//
// The response's DataThrough comes from req.DataThrough or, if that's zero,
// from the replication service's reports. Mail delivered from Start up to, but
// not including, End is resubmitted. Start is normally somewhat earlier than
// DataThrough, to leave a safety margin.
//
// The command works like a compare-and-swap. It names the active copy and the
// database's activation number, so the state machine rejects it if another
// failover happens first. A client can set req.From and req.FromActivation to
// the values that it last saw. They default to the current ones.
func planActivation(c *call, req api.ActivateRequest) (resp api.Activation, activate command.Activate, err error) {
	d, err := c.requestedDatabase()
	if err != nil {
		return resp, activate, err
	}

	activate = command.Activate{
		Database:    d.Name,
		Copy:        req.Copy,
		DataThrough: req.DataThrough.Resolve(c.now),
		Reason:      req.Reason,
		By:          req.By,
		From:        cmp.Or(req.From, d.Active),
		Activation:  cmp.Or(req.FromActivation, d.Activation),
	}
	if rejection := failover.CheckActivation(d, activate, c.now); rejection != nil {
		problem := problemFromReply(rejection)
		if rejection.Temporary() { // the only 4xx reply: another activation won the race
			problem.Status = http.StatusConflict
		}
		return resp, activate, problem
	}

	resp = api.Activation{
		AsOf:            c.asOf,
		DryRun:          req.DryRun,
		Database:        d.Name,
		From:            d.Active,
		FromActivation:  d.Activation,
		Copy:            req.Copy,
		Activation:      d.Activation,
		CancelsFailback: failover.CancelsFailback(d, activate),
	}
	if resp.CancelsFailback {
		return resp, activate, nil
	}

	start := failover.ResubmitStartFor(c.view.Tables, d, req.Copy, activate.DataThrough, c.now)
	resp.Activation++
	// End is exclusive, so add a millisecond to include c.now.
	resp.DataThrough, resp.Start, resp.StartReason, resp.End = start.Through, start.Earliest, start.Text, c.now+1

	// CheckActivation has verified that the copy exists.
	resp.Warnings = activationWarnings(c.view, d, *d.Copy(req.Copy), start, c.now)

	if isKnownHealthy(c.view, d, req.Copy) && req.DryRun { // a real activation mustn't wait for a dead member's report
		if text := c.Host.Reports(c.ctx).Own().CopyErrors[d.Copy(req.Copy).Addr.Redacted()]; text != "" {
			resp.Warnings = append(resp.Warnings, "copy "+req.Copy+" is not responding, so delivery may stop: "+text)
		}
	}

	// Warn if the administrator's data-through time is later than the one that
	// replication has reported. This doesn't apply to the active copy, which
	// gets no reports.
	reportedThrough := failover.ResubmitStartFor(c.view.Tables, d, req.Copy, 0, c.now).Through // 0: use only the reports
	claimsMore := reportedThrough != 0 && reportedThrough < activate.DataThrough
	if req.Copy != d.Active && claimsMore {
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("copy %s is only known to be in sync as of %s; "+
			"activate it with that time unless it has since been synced from the active copy", req.Copy, reportedThrough))
	}

	if !req.DryRun {
		return resp, activate, nil
	}

	// Predict prepareSwitchover's refusal. It's only a warning here, because the
	// plan helps the administrator decide whether to force the activation.
	if !req.Force && !needsFinalSync(c.view, d, activate) {
		if refusal := checkSeeded(c.view, d, req.Copy); refusal != nil {
			resp.Warnings = append(resp.Warnings, "the activation will be refused: "+refusal.Error())
		}
	}

	timedOut, cancel := limitPlanning(c.ctx)
	defer cancel()
	// Build the request that the activation would create. start.Exemption lets
	// mailboxes skip mail that's only included for the sake of the exceptions.
	// The request starts before start.Earliest if it takes over unsent mail
	// from a previous activation.
	resubmit := safetynet.NewActivationRequest(c.view.Tables, d, start.Earliest, start.Exemption, c.now)
	resubmitPlan, rejected := safetynet.PlanActivation(c.view.Tables, resubmit, c.now, timedOut)
	if rejected != nil {
		return resp, activate, problemFromReply(rejected)
	}

	resp.Plan = view.Plan(c.view, resubmitPlan, c.asOf)
	if resp.Plan.Start < resp.Start {
		resp.Start = resp.Plan.Start
		resp.StartReason += ", including mail still pending from an earlier activation"
	}
	return resp, activate, nil
}

// activationWarnings returns a warning for each problem that users would run
// into if c became active and mail were resubmitted from start.
func activationWarnings(v *tables.View, d tables.Database, c api.Copy, start failover.ResubmitStart, now mail.Time) (warnings []string) {
	for _, finding := range failover.RateCopy(v.Tables, d, c, now) {
		if finding.Grade != failover.Ready {
			warnings = append(warnings, finding.Describe(failover.ServerLabelForCopy(c.Name)))
		}
	}

	loss := "copy " + c.Name + " may be missing mail that cannot be resubmitted: "
	described := view.Database(v, d)
	switch r := described.LookupCopy(c.Name).Replication; {
	case start.BeyondSafetyNet:
		warnings = append(warnings, loss+start.Text)
	case r != nil && r.Stale:
		warnings = append(warnings, "copy "+c.Name+" is stale: "+r.Describe(now))
	}

	switch x := d.ReplicationOf(c.Name).Exceptions; {
	case start.HasExpiredException:
		warnings = append(warnings, loss+api.DescribeExceptions(x))
	case x != nil:
		warnings = append(warnings, "copy "+c.Name+": "+api.DescribeExceptions(x))
	}

	if !skipsDuplicates(d, c) {
		warnings = append(warnings, duplicatesWarning)
	}
	return warnings
}

const duplicatesWarning = "mail that is already in a mailbox will appear twice unless the mailbox server detects duplicates"

// skipsDuplicates reports whether c is known not to store a resubmitted message
// that it already has. Both servers of a Dovecot pair run our hook, which sees
// to that.
func skipsDuplicates(d tables.Database, c api.Copy) bool {
	isPaired := slices.ContainsFunc(d.Copies, func(other api.Copy) bool { return d.ArePartners(c.Name, other.Name) })
	return isPaired || c.IMAP != "" || c.Addr.IsMaildir()
}

// isKnownHealthy reports whether the named copy has been checked by the members
// and found healthy.
func isKnownHealthy(v *tables.View, d tables.Database, copy string) bool {
	described := view.Database(v, d)
	return described.LookupCopy(copy).IsHealthy()
}

// commitActivation proposes activate and fills in resp with the log index and
// the resubmit request that was created. It passes no items to propose,
// since the state machine adds the activation to the audit trail itself.
func (c *call) commitActivation(resp *api.Activation, activate command.Activate) error {
	result, err := c.propose(command.KindActivate, activate)
	if err != nil {
		return err
	}
	resp.Index = result.Index

	c.openView()
	// The result doesn't identify the resubmit request, so get it from our log
	// entry's row in the audit trail. The loop also sees any later entries'
	// rows, and ignores them.
	for row := range c.view.BoundaryEvents(result.Index - 1) {
		event := row.Events[0] // never empty; in our row, this is the activation, and Count is the request's ID
		if request, ok := c.view.Request(uint64(event.Count)); ok && row.Index == result.Index {
			resp.Request = request.Name()
			resp.Start, resp.End = request.Start, request.End
			resp.StartReason = event.Detail
		}
	}

	c.logChanges(c.req, resp.Index, api.ChangeItem{
		Kind:   ops.Database,
		Name:   resp.Database,
		Action: ops.Activate,
		From:   fmt.Sprintf("copy %s, activation %d", resp.From, resp.FromActivation),
		To:     fmt.Sprintf("copy %s, activation %d, request %s", resp.Copy, resp.Activation, resp.Request),
	})
	return nil
}

const planTimeout = 20 * time.Second

// limitPlanning returns a function that reports whether planTimeout has elapsed
// or ctx is done. The caller must call cancel when it has finished planning.
func limitPlanning(ctx context.Context) (timedOut func() bool, cancel func()) {
	ctx, cancel = context.WithTimeout(ctx, planTimeout)
	return func() bool { return ctx.Err() != nil }, cancel
}

const (
	maxPollTime  = 5 * time.Minute
	pollInterval = 100 * time.Millisecond // minimum time between checks; the state can change thousands of times a second
)

// pollActiveCopy is a long poll that lets programs that read mailboxes follow a
// failover immediately. It returns the active copy as soon as the activation
// number exceeds the "after" query parameter, or when the "wait" duration has
// elapsed.
func pollActiveCopy(c *call) (active api.ActiveCopy, err error) {
	after, err := strconv.ParseUint(cmp.Or(c.query.Get("after"), "0"), 10, 64)
	if err != nil {
		return active, api.BadRequestf("after: %q is not an activation number", c.query.Get("after"))
	}
	wait, err := mail.ParseTypedDuration(cmp.Or(c.query.Get("wait"), "0"))
	if err != nil || wait > maxPollTime {
		return active, api.BadRequestf("wait: %q is not a duration of at most %s", c.query.Get("wait"), mail.FormatDuration(maxPollTime))
	}

	waiting, stopWaiting := context.WithTimeout(c.ctx, wait)
	defer stopWaiting()
	// Also stop waiting when the server shuts down.
	defer context.AfterFunc(c.running, stopWaiting)()
	for {
		isDoneWaiting := waiting.Err() != nil
		changed := c.State.Changed() // subscribe before reading so that we can't miss a change
		active, err := c.readActiveCopy()
		if err != nil || active.Activation > after || isDoneWaiting {
			return active, err
		}

		select {
		case <-changed:
		case <-waiting.Done():
		}
		await.Sleep(waiting, pollInterval)
	}
}

func (c *call) readActiveCopy() (a api.ActiveCopy, err error) {
	c.openView()
	defer c.closeView()
	d, err := c.requestedDatabase()
	if err != nil {
		return a, err
	}
	a = api.ActiveCopy{AsOf: c.asOf, Database: d.Name, Activation: d.Activation, Copy: d.Active, Since: d.ActivatedAt}
	if active := d.ActiveCopy(); active != nil {
		a.Address, a.Site = active.Addr.String(), active.Site
	}
	return a, nil
}
