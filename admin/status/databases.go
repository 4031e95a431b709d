package status

import (
	"fmt"
	"slices"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

const waitingIsDelivered = "The waiting mail is delivered at once."

// judgeDatabases reports dead copies, and suspended activation. Mail for a database waits while its
// active copy is dead.
func (j *judgement) judgeDatabases() {
	for i := range j.st.Databases {
		d := &j.st.Databases[i]
		if why := j.findObstacle(d); why != "" {
			j.reportWaitingMail(d, why)
		}
		j.judgeSuspicion(d)
		j.judgeCopies(d)
		j.judgeActivation(d)
		for _, c := range d.Copies {
			j.judgeReplication(d, c)
		}
	}
}

// findStuck returns the leader's explanation of why it has not replaced the dead active copy, or nil.
func (j *judgement) findStuck(d *api.Database) *api.StuckDatabase {
	if i := slices.IndexFunc(j.st.LeaderView.Stuck, func(s api.StuckDatabase) bool { return s.Database == d.Name }); i >= 0 {
		return &j.st.LeaderView.Stuck[i]
	}
	return nil
}

// findObstacle returns why mail for a database waits until an administrator does something, or "".
func (j *judgement) findObstacle(d *api.Database) string {
	stuck := j.findStuck(d)
	switch state := d.State(); {
	case state == api.DatabaseLost:
		return "no copy is healthy"
	case state != api.DatabaseDead || stuck != nil && stuck.ActivationPending:
		return ""
	case stuck != nil:
		return stuck.Reason
	case d.Suspended != nil: // the leader does not reply, so there is no other reason
		return "its activation is suspended"
	}
	return ""
}

// reportWaitingMail reports that mail for a database is not delivered until an administrator acts.
func (j *judgement) reportWaitingMail(d *api.Database, why string) {
	active := d.ActiveCopy()
	p := problem{key: "database " + d.Name + ": its mail waits",
		critical: true, text: fmt.Sprintf("database %s: its mail waits: %s", d.Name, why), stopped: []string{d.Name}, since: active.Health.Since}
	p.remedies = restartServer(active, waitingIsDelivered)
	switch {
	case d.State() == api.DatabaseDead:
		p.headline = fmt.Sprintf("%s gets no mail, because %s %s, and no other copy was activated.", d.Name, serverOf(active), faultOf(active))
		p.remedies = append(p.remedies, useOtherCopy(d)...)
	case len(d.Copies) == 1:
		p.headline = fmt.Sprintf("%s gets no mail, because its only server %s %s.", d.Name, serverOf(active), faultOf(active))
	default:
		var places []string
		verb := "answers"
		for _, c := range d.Copies {
			places = append(places, c.Name+" on "+serverOf(c))
			if storesNothing(c) {
				verb = "stores mail"
			}
			if c.Name != d.Active {
				p.remedies = append(p.remedies, restartServer(c, "Then this copy can be activated.")...)
			}
		}
		p.headline = fmt.Sprintf("%s gets no mail, because none of its copies %s: %s.", d.Name, verb, english.WordSeries(places, "and"))
	}
	if !j.isSuspended(d) {
		p.remedies = append(p.remedies, api.Action{Label: "If it takes longer than a day, keep the mail", Command: "mailraft queue suspend db/" + d.Name, Effect: "Suspended mail is not returned to its senders."})
	}
	j.add(p)
}

// useOtherCopy returns the remedy to activate a healthy copy, or nothing if there is none.
func useOtherCopy(d *api.Database) []api.Action {
	for _, c := range d.Copies {
		if c.Name != d.Active && c.Health != nil && c.Health.Healthy {
			return []api.Action{{Label: "Or use copy " + c.Name, Command: fmt.Sprintf("mailraft database activate %s --copy %s", d.Name, c.Name),
				Effect: "Mail that this copy lacks is sent again."}}
		}
	}
	return nil
}

// isSuspended reports whether the queue of a database is suspended.
func (j *judgement) isSuspended(d *api.Database) bool {
	return slices.ContainsFunc(j.suspensions, func(s tables.Suspension) bool { return s.Key.Covers(mail.QueueDatabase.Key(d.Name)) })
}

// judgeCopies reports copies that are dead, and those to which a failover would send too much mail.
func (j *judgement) judgeCopies(d *api.Database) {
	for _, c := range d.Copies {
		if c.Resends != nil {
			j.add(problem{key: fmt.Sprintf("database %s: a failover to copy %s would send all mail again", d.Name, c.Name),
				text:     d.DescribeResends(c.Copy, *c.Resends),
				headline: fmt.Sprintf("A failover of %s to copy %s would send all mail in the Safety Net again, because it is not known which mail the copy has.", d.Name, c.Name),
				remedies: adviseLive(d, c)})
		}
		h := c.Health
		if h == nil || h.Healthy {
			continue
		}
		which, then := "copy", fmt.Sprintf("%s stays on copy %s until you activate another one.", d.Name, d.Active)
		p := problem{
			headline: fmt.Sprintf("Copy %s of %s on %s %s. %s runs on copy %s.", c.Name, d.Name, serverOf(c), faultOf(c), d.Name, d.Active)}
		if c.Name == d.Active {
			which, then = "active copy", waitingIsDelivered
			p.headline = fmt.Sprintf("%s gets no mail at the moment, because %s %s.", d.Name, serverOf(c), faultOf(c))
			p.stopped, p.since = []string{d.Name}, h.Since
		}
		p.key = fmt.Sprintf("database %s: %s %s is dead", d.Name, which, c.Name)
		p.text = fmt.Sprintf("database %s: %s %s has been dead for %s: %s", d.Name, which, c.Name, j.formatAge(h.Since), h.Error)
		p.remedies = restartServer(c, then)
		j.add(p)
	}
}

// judgeActivation reports what delays or prevents the automatic activation of another copy.
func (j *judgement) judgeActivation(d *api.Database) {
	if stuck := j.findStuck(d); stuck != nil && stuck.ActivationPending && d.State() == api.DatabaseDead {
		j.warnAs("database "+d.Name+": another copy will be activated",
			fmt.Sprintf("database %s: another copy will be activated: %s", d.Name, stuck.Reason))
	}
	stopped := func(what, resume string, s *api.Stop) {
		if s != nil {
			j.add(problem{text: fmt.Sprintf("database %s: automatic activation%s is suspended%s", d.Name, what, prefix(": ", s.Reason)),
				headline: fmt.Sprintf("%s would not fail over by itself, because automatic activation%s is suspended%s.", d.Name, what, prefix(": ", s.Reason)),
				remedies: []api.Action{{Label: "Allow automatic failover again", Command: "mailraft database resume-activation " + resume}}})
		}
	}
	stopped("", d.Name, d.Suspended)
	if d.Suspended != nil {
		return
	}
	for _, c := range d.Copies {
		stopped(" of copy "+c.Name, d.Name+" --copy "+c.Name, c.Suspended)
	}
}
