package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"

	"github.com/dustin/go-humanize/english"
)

// This file finds the problems that delay accepted mail or may lose it: destinations that accept nothing,
// suspended queues, messages that are stuck, and risks of the boundary as a whole. The problems become part of
// the status, see judge.go.

// Problems of the boundary that are reported only after some time, or some time in advance.
const (
	clockOffsetMax = 5 * time.Second      // clocks with a larger offset are ignored when members agree on the time
	caWarnTime     = 365 * 24 * time.Hour // before the CA expires; certificates issued later expire with it
	rotationMax    = time.Hour            // for one step of a rotation of the CA
	unusableMax    = 15 * time.Minute     // for a destination without deliveries, such as a server that restarts
	waitingMax     = 45 * time.Second     // for mail of one member that waits for a database, see judgeWaiting
	refusalMax     = 8 * 24 * time.Hour   // for a refused import that was not repeated; most are repeated every day or week
	overdueMax     = 15 * time.Minute     // until a message that is due for a database is attempted
)

// clientLife is how long the certificate of a client is valid. A test compares it with pki.ClientLife.
const clientLife = 365 * 24 * time.Hour

// Commands of several remedies.
const (
	listQueues = "mailraft queue list"
	resumeAll  = "mailraft queue resume --all"
)

// listMessages returns the command that shows the messages in a state.
func listMessages(state api.State) remedy {
	return advise("See which messages they are", "mailraft message list --state", string(state))
}

// seeWaiting is the first step for a destination that accepts no mail.
var seeWaiting = advise("See how much mail waits, and the last reply", listQueues)

// salvageContent is the remedy for missing content.
var salvageContent = advise("If an old disk can be read, send the content from there", "mailraft salvage DIR")

// judgeMail reports the problems that delay accepted mail, or that may lose it.
func (j *judgement) judgeMail() {
	j.judgeDatabases()
	j.judgeNotices()
	j.judgeDestinations()
	j.judgeSuspensions()
	j.judgeWaiting()
	j.judgeQueue()
	j.judgeImports()

	for _, r := range j.Requests.Items {
		for _, w := range r.Waiting {
			p := problem{key: "resubmissions wait for " + w.Member, text: describeWait(r.ID, w)}
			if w.ContentMissing {
				p.lastResort = j.giveUpAwaited()
			}
			j.add(p)
		}
	}

	if h := j.SafetyNet.ExpiryPause; h != nil {
		j.warnAs("nothing in the Safety Net expires", fmt.Sprintf(
			"nothing in the Safety Net expires: there was no quorum from %s to %s, "+
				"and the active copy of %s was not healthy since then; this ends at %s at the latest",
			h.From, h.Until, strings.Join(h.Databases, ", "), h.Ends))
	}
}

// giveUpAwaited returns the command that ends the wait for the disk of a member that a recovery has shut out.
func (j *judgement) giveUpAwaited() (remedies []remedy) {
	for _, name := range j.awaited {
		remedies = append(remedies,
			advise("Only if the disk of "+name+" will never return, give it up", "mailraft boundary remove", name).
				withEffect("Asks for consent. Mail that only this disk has then counts as lost."))
	}
	return remedies
}

// describeWait says what deliveries of a resubmit request wait for. A wait for content has no limit, so the text
// also says how to end it.
func describeWait(request string, w api.RequestWait) string {
	text := fmt.Sprintf("request %s: %s for %s", request, english.Plural(w.Count, "delivery waits", "deliveries wait"), w.Member)
	if !w.ContentMissing {
		return text + ", which is down"
	}
	return text + ", because no running member has the content; if no disk with it will return, " +
		"let the other deliveries finish, and then run: mailraft resubmit cancel " + request
}

// judgeBoundary reports what remains to do after a restore or a loss of disks, a protection that is
// switched off, and a certificate authority (CA) that needs attention.
func (j *judgement) judgeBoundary() {
	b := &j.Boundary
	if b.Restored.Suspended() {
		text := "Nothing is delivered until you resume all queues, because the boundary was restored from a backup."
		j.add(problem{
			critical: true,
			text: fmt.Sprintf("restored from the backup of %s: nothing is delivered, activated or expired until you resume all queues",
				b.Restored.BackupTime),
			headline:  text,
			delivered: no(unknownSince, text),
			remedies:  []remedy{advise("Start to deliver", resumeAll)},
		})
	}

	if r := b.Rollback; r != nil && r.Confirmed == 0 {
		j.warnAs("accepted mail may be missing",
			fmt.Sprintf("mail accepted between %s and %s may be missing, because a majority of the members continued with older disks",
				r.From, r.Until),
			advise("If you have a newer disk, send its mail", "mailraft salvage DIR"),
			advise("Otherwise end this warning", "mailraft boundary confirm-loss"))
	}

	if b.Lost > 0 {
		text := "no member has the content of " + english.Plural(b.Lost, "message", "")
		j.add(problem{
			key:      "the content of messages is lost",
			text:     text,
			headline: sentence(text + ", because the disks that had it were lost or damaged"),
			remedies: []remedy{salvageContent, listMessages(api.StateLost)},
		})
	}

	if !b.Protected {
		text := "Other members do not store new mail, because shadow-redundancy-enabled is false."
		j.add(problem{
			text:      "UNPROTECTED: shadow-redundancy-enabled is false",
			headline:  text,
			protected: no(unknownSince, text),
			remedies:  []remedy{advise("Protect mail again", "mailraft config set shadow-redundancy-enabled=true")},
		})
	}

	replaceCA := advise("Replace the CA", "mailraft boundary ca rotate")
	showRotation := advise("See what the rotation waits for", "mailraft boundary ca show")
	if b.StolenMember != "" {
		next := replaceCA
		if b.CARotationSince != 0 {
			next = showRotation
		}
		j.warn(fmt.Sprintf("the thief of %s can make certificates until the CA is replaced", b.StolenMember), next)
	}

	if b.CAExpires != 0 && b.CAExpires.Sub(j.now) < caWarnTime {
		j.warn(fmt.Sprintf("the CA of the boundary and all certificates expire at %s", b.CAExpires), replaceCA)
	}

	for _, p := range j.peers {
		j.judgePeer(p)
	}

	if b.CARotationSince != 0 && j.now.Sub(b.CARotationSince) > rotationMax {
		j.warn("a rotation of the CA is not finished, and the old CA is still trusted", showRotation)
	}
}

// judgePeer reports the certificate of a client or a mailbox server that expires soon. They renew it long
// before, unless they are not used. With an expired certificate they cannot connect, and so cannot report it.
func (j *judgement) judgePeer(p tables.Peer) {
	subject := "client " + p.Name
	renew := advise("Use it once on its host, which renews it", "mailraft --addr HOST:PORT --identity DIR status")
	if p.Role == tables.RoleMailbox {
		subject = "mailbox server " + p.Name
		renew = advise("See why its service does not report", "journalctl -u mailraft-dovecot")
	}

	end := max(p.Joined, p.Renewed).Add(clientLife)
	remove := mail.ShellCommand("mailraft boundary client remove", p.Name)
	if j.now > end {
		j.warn(subject+": its certificate has expired", advise("Remove it; if you need it, enroll it again", remove))
	} else if end.Sub(j.now) < certWarnTime {
		j.warn(subject+": its certificate expires at "+end.String(), renew, advise("Or remove it", remove))
	}
}

// judgeImports reports imports of the directory that were refused because they need the consent of an
// administrator. Until the import is repeated, its new addresses are missing.
func (j *judgement) judgeImports() {
	for _, r := range j.RefusedImports {
		if j.now.Sub(r.At) < refusalMax {
			key := "the import of " + r.Source + " changed nothing"
			j.warnAs(key, fmt.Sprintf("%s at %s: %s; if the file is correct, import it with --force", key, r.At, r.Text))
		}
	}
}

// judgeDestinations reports destinations that accept no mail. Only mailbox databases are critical, because
// other servers may belong to strangers.
func (j *judgement) judgeDestinations() {
	for _, u := range j.Member.Unusable {
		isLasting := j.Time.Sub(u.Since) >= unusableMax && !j.getsMail(u.Queue)
		if !isLasting || j.explainsNotices(u.Queue) {
			continue
		}

		text := fmt.Sprintf("%s has accepted no mail for %s", u.Name, j.formatAge(u.Since))
		p := problem{
			key:      unusableKey(j.Member.Name, u.Queue),
			text:     j.Member.Name + ": " + text,
			headline: sentence(text),
		}
		if u.Error != "" {
			p.headline = text + ": " + u.Error
		}

		p.remedies = []remedy{seeWaiting}
		if d := j.FindDatabase(u.Queue.Name()); d != nil && u.Queue.Kind() == mail.QueueDatabase {
			if j.explainsDelivery(d) {
				continue
			}
			p.critical = true
			p.stopped = []string{d.Name}
			p.since = u.Since
			if active := d.ActiveCopy(); active.Name != "" {
				p.remedies = append(restartServer(active, waitingIsDelivered), p.remedies...)
			}
		} else if u.Queue.Kind() == mail.QueueRelay {
			p.remedies = append(p.remedies, advise("When it accepts mail again, deliver at once", "mailraft queue retry", u.Name))
		}
		j.add(p)
	}
}

// unusableKey returns the key of the problem that a destination accepts no mail from a member.
func unusableKey(member string, queue mail.QueueKey) string {
	return member + ": no mail is accepted by " + cmp.Or(string(queue), "other domains")
}

// getsMail reports whether any member delivers to a destination at present.
func (j *judgement) getsMail(queue mail.QueueKey) bool {
	return slices.ContainsFunc(j.Flow.Out, func(f api.Outflow) bool { return f.Queue == queue && f.Rate > 0 })
}

// judgeWaiting reports each member whose mail waits for a destination, unless another problem says that no
// member delivers there. It does not wait for unusableMax if the destination is a database, or if others deliver there.
func (j *judgement) judgeWaiting() {
	for _, m := range j.Members {
		for _, u := range j.reports[m.ID].Unusable {
			if j.explainsNotices(u.Queue) {
				continue
			}

			key := unusableKey(m.Name, u.Queue)
			isExplained := func(p problem) bool { return p.key == key || slices.Contains(p.stopped, u.Queue.Database()) }
			limit := unusableMax
			if u.Queue.Kind() == mail.QueueDatabase || j.getsMail(u.Queue) {
				limit = waitingMax
			}
			if j.Time.Sub(u.Since) >= limit && !slices.ContainsFunc(j.problems, isExplained) {
				j.warnAs(key, fmt.Sprintf("%s: %s has accepted no mail from it for %s", m.Name, u.Name, j.formatAge(u.Since)), seeWaiting)
			}
		}
	}
}

// answerForStopped sets the answer of each problem that stops databases. It names the databases of all
// these problems, because together they may be all databases of the boundary.
func (j *judgement) answerForStopped() {
	var databases []string
	var since mail.Time
	for _, p := range j.problems {
		if len(p.stopped) > 0 {
			databases = append(databases, p.stopped...)
			if since == 0 || p.since < since {
				since = p.since
			}
		}
	}

	slices.Sort(databases)
	databases = slices.Compact(databases)

	for i := range j.problems {
		if p := &j.problems[i]; len(p.stopped) > 0 {
			p.delivered = j.deliveredExcept(since, databases)
		}
	}
}

// deliveredExcept returns the answer if mail for some databases is not delivered.
func (j *judgement) deliveredExcept(since mail.Time, databases []string) api.StatusAnswer {
	waiting := 0
	for _, name := range databases {
		waiting += j.waiting[name]
	}
	names := english.WordSeries(databases, "and")
	text := fmt.Sprintf("New mail for %s waits.", names)
	if waiting > 0 {
		text = fmt.Sprintf("%s for %s %s.", english.Plural(waiting, "message", ""), names, english.PluralWord(waiting, "waits", "wait"))
		if j.Queue.Truncated {
			text = "At least " + text
		}
	}

	if len(databases) == len(j.Databases) {
		return no(since, text)
	}

	isDelayed := func(f api.Outflow) bool {
		flows := f.State == api.FlowUp || f.State == api.FlowAgain
		return !flows && !slices.Contains(databases, f.Queue.Name())
	}
	if !slices.ContainsFunc(j.Flow.Out, isDelayed) {
		text += " All other mail is delivered."
	}

	if len(databases) > 2 { // the answer must be short, and its explanation lists the names
		names = english.Plural(len(databases), "database", "")
	}
	return yesBut("not to "+names, since, text)
}

// judgeQueue reports messages that are stuck, or that are less protected than they should be.
func (j *judgement) judgeQueue() {
	q := &j.Queue
	if until := j.Boundary.GraceUntil; q.Oldest != 0 && q.Oldest.Add(j.MessageExpirationTimeout) < until {
		j.warnAs("old mail gets more attempts",
			fmt.Sprintf("queued mail has become too old during an outage or a jump of the time; it is tried until %s, and then returned", until),
			advise("See which mail waits, and why", listQueues))
	}

	if q.Poison > 0 {
		j.warnAs("messages are set aside as poison",
			countMessages(q.Poison, "is", "are")+" set aside as poison", listMessages(api.StatePoison))
	}

	if q.Waiting > 0 {
		text := english.Plural(q.Waiting, "message", "") + " cannot be delivered: no running member has the content"
		j.add(problem{
			key:        "messages wait for their content",
			text:       text,
			delivered:  yesBut("", unknownSince, sentence(text)),
			remedies:   []remedy{listMessages(api.StateWaiting), salvageContent},
			lastResort: j.giveUpAwaited(),
		})
	}

	if q.Unrouted > 0 {
		j.warnAs("messages have no destination",
			countMessages(q.Unrouted, "waits", "wait")+" because a mailbox or domain is not in the directory any more",
			listMessages(api.StateUnrouted))
	}

	reportUnprotected := func(n int, state api.State, predicate string) {
		if n > 0 && j.Boundary.Protected {
			text := english.Plural(n, "message", "") + " " + predicate
			j.add(problem{
				key:       "messages have the state " + string(state),
				text:      text,
				protected: yesBut("", unknownSince, sentence(text)),
				remedies:  []remedy{listMessages(state)},
			})
		}
	}
	// The shadow server of a message is the member that takes over its delivery after a failure.
	reportUnprotected(q.NoShadow, api.StateNoShadow, english.PluralWord(q.NoShadow, "has", "have")+" no shadow server")
	reportUnprotected(q.FewHolders, api.StateFewHolders, "may be on too few members")

	// Overdue mail is a problem of its own only if no other problem explains it.
	explainsDelay := func(p problem) bool { return p.delivered.Value != "" || len(p.stopped) > 0 }
	if q.Overdue > 0 && !slices.ContainsFunc(j.problems, explainsDelay) {
		text := fmt.Sprintf("no member delivers %s for mailbox databases, due for more than %s",
			english.Plural(q.Overdue, "message", ""), mail.FormatDuration(overdueMax))
		j.add(problem{
			key:       "messages are overdue",
			critical:  true,
			text:      text,
			delivered: no(unknownSince, sentence(text)),
			remedies: []remedy{
				advise("See which queues are late", listQueues),
				advise("See what the members report", "journalctl -u mailraft -p warning"),
			},
		})
	}
}

// judgeSuspensions reports suspended queues. Administrators suspend them on purpose, so that is not critical.
func (j *judgement) judgeSuspensions() {
	if len(j.suspensions) == 0 {
		return
	}

	oldest := slices.MinFunc(j.suspensions, func(a, b tables.Suspension) int { return cmp.Compare(a.At, b.At) })
	queues := j.Suspensions // their names
	var databases []string
	for _, s := range j.suspensions {
		if s.Key.Kind() == mail.QueueDatabase {
			databases = append(databases, s.Key.Name())
		}
	}

	names := strings.Join(queues, " ")
	resume := mail.ShellCommand("mailraft queue resume", queues...)
	p := problem{
		text:     "queues are suspended, and their mail waits: " + names,
		remedies: []remedy{advise("Deliver this mail again", resume).withEffect(waitingIsDelivered)},
	}

	subject := "The queue " + names + " has"
	if len(queues) > 1 {
		subject = fmt.Sprintf("%d queues have", len(queues))
	}
	if slices.Contains(queues, api.AllQueues) {
		subject = "All queues have"
		p.remedies[0].Command = resumeAll
		p.delivered = no(oldest.At, "All queues are suspended, and their mail waits.")
	} else {
		p.stopped = databases
		p.since = oldest.At
	}

	p.headline = fmt.Sprintf("%s been suspended for %s%s, and mail waits%s.",
		subject, j.formatAge(oldest.At), mail.Prefix(" by ", oldest.By), mail.Prefix(": ", oldest.Reason))
	j.add(p)
}
