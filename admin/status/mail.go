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

// This file finds the problems that delay accepted mail, or may lose it: destinations that accept nothing, suspended queues,
// and messages that are stuck. A destination is a mailbox database or another mail server, and has a queue of its own. A member
// reports a destination as unusable while all its attempts to deliver there fail.
//
// Each problem has a line for the list of reasons, and commands that help. It can also make the answer to a question of the
// status worse, such as "Is mail delivered?" (see problem in judge.go).

// Short delays are normal, so they are reported only after these times.
const (
	unusableMax = 15 * time.Minute // for a destination without deliveries, such as a server that restarts
	waitingMax  = 45 * time.Second // for the mail of one member that waits for a database, see judgeWaiting
	overdueMax  = 15 * time.Minute // until a message that is due for a database is attempted
)

// Commands of several remedies.
const (
	listQueues = "mailraft queue list"
	resumeAll  = "mailraft queue resume --all"
)

// listMessages returns the command that shows the messages in a state.
func listMessages(state api.State) remedy {
	return advise("List the affected messages", "mailraft message list --state", string(state))
}

// seeWaiting is the first step for a destination that accepts no mail.
var seeWaiting = advise("Check the queue size and last reply", listQueues)

// salvageContent is the remedy for missing content.
var salvageContent = advise("If an old disk is readable, salvage the content from it", "mailraft salvage DIR")

// judgeMail reports the problems that delay accepted mail, or that may lose it.
func (j *judgement) judgeMail() {
	j.judgeDatabases()
	j.judgeNotices()
	j.judgeDestinations()
	j.judgeSuspensions()
	j.judgeWaiting()
	j.judgeQueue()
	j.judgeStuckMailboxes() // after judgeQueue, so that one mailbox does not pass for the cause of overdue mail
	j.judgeImports()
	j.judgeRequests()
	j.judgeShortfalls()
	j.judgeExpiryPause()
}

// judgeRequests reports resubmit requests that wait for a member. Such a request sends delivered mail again, and needs a
// running member that still has the content (the bytes) of each message.
func (j *judgement) judgeRequests() {
	for _, r := range j.Requests.Items {
		for _, w := range r.Waiting {
			p := problem{key: "resubmissions are waiting for " + w.Member, text: describeWait(r.ID, w)}
			if w.ContentMissing {
				p.lastResort = j.giveUpAwaited()
			}
			j.add(p)
		}
	}
}

// judgeExpiryPause reports that the Safety Net, which keeps delivered mail for a failover, deletes nothing at present. After a
// long outage a failover may still need the old mail, so the mail stays until the active copies are known to be healthy.
func (j *judgement) judgeExpiryPause() {
	if pause := j.SafetyNet.ExpiryPause; pause != nil {
		j.warnWithKey("Safety Net expiry is paused", fmt.Sprintf(
			"Safety Net expiry is paused: there was no quorum from %s to %s, "+
				"and the active copy of %s has not been healthy since; expiry will resume by %s",
			pause.From, pause.Until, strings.Join(pause.Databases, ", "), pause.Ends))
	}
}

// giveUpAwaited returns the last resort for missing content. After a recovery from the loss of a majority, the boundary waits
// for the disks of the lost members, because they may have that content. The commands end this wait.
func (j *judgement) giveUpAwaited() (remedies []remedy) {
	for _, name := range j.awaitedMembers {
		remedies = append(remedies,
			advise("Only if the disk in "+name+" is permanently lost, remove the member", "mailraft boundary remove", name).
				withEffect("Requires confirmation. Mail stored only on that disk will be marked as lost."))
	}
	return remedies
}

// describeWait says what deliveries of a resubmit request wait for. A wait for content has no limit, so the text
// also says how to end it.
func describeWait(request string, w api.RequestWait) string {
	text := fmt.Sprintf("request %s: %s for %s", request,
		english.Plural(w.Count, "delivery is waiting", "deliveries are waiting"), w.Member)
	if !w.ContentMissing {
		return text + ", which is down"
	}
	return text + " because no running member has the content; if every disk that had it is permanently lost, " +
		"let the other deliveries finish, then run: mailraft resubmit cancel " + request
}

// judgeDestinations reports destinations that have long accepted no mail from this member, and get none from other members
// either. Only mailbox databases are critical, because other servers may belong to strangers.
func (j *judgement) judgeDestinations() {
	for _, u := range j.Member.Unusable {
		isLasting := j.Time.Sub(u.Since) >= unusableMax
		if !isLasting || j.getsMail(u.Queue) {
			continue
		}
		if j.isStuckNoticeHop(u.Queue) {
			continue // judgeNotices has reported this server
		}

		text := fmt.Sprintf("%s has not accepted mail for %s", u.Name, j.formatAge(u.Since))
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
			if j.serverFaultStopsDelivery(d) {
				continue // judgeSites has reported the cause
			}
			p.critical = true
			p.stoppedDatabases = []string{d.Name}
			p.stoppedSince = u.Since
			if active := d.ActiveCopy(); active.Name != "" {
				p.remedies = append(restartServer(active, waitingIsDelivered), p.remedies...)
			}
		} else if u.Queue.Kind() == mail.QueueRelay {
			p.remedies = append(p.remedies, advise("Once it is accepting mail again, retry delivery", "mailraft queue retry", u.Name))
		}
		j.add(p)
	}
}

// unusableKey returns the key of the problem that a destination accepts no mail from a member.
func unusableKey(member string, queue mail.QueueKey) string {
	return member + ": cannot deliver to " + cmp.Or(string(queue), "other domains")
}

// getsMail reports whether any member delivers to a destination at present.
func (j *judgement) getsMail(queue mail.QueueKey) bool {
	return slices.ContainsFunc(j.Flow.Out, func(f api.Outflow) bool { return f.Queue == queue && f.Rate > 0 })
}

// judgeWaiting reports each member that cannot deliver to a destination, for example because a firewall blocks only this member.
// Every member delivers its own messages, so those messages wait even while other members deliver theirs. It skips the
// destinations that an earlier problem has reported, such as one of judgeDestinations.
func (j *judgement) judgeWaiting() {
	for _, m := range j.Members {
		for _, u := range j.reports[m.ID].Unusable {
			if j.isStuckNoticeHop(u.Queue) {
				continue
			}

			// A server of strangers may be down for a while. Our own database, or a server that other members reach, should not be.
			limit := unusableMax
			if u.Queue.Kind() == mail.QueueDatabase || j.getsMail(u.Queue) {
				limit = waitingMax
			}
			if j.Time.Sub(u.Since) < limit {
				continue
			}

			key := unusableKey(m.Name, u.Queue)
			saysTheSame := func(p problem) bool { return p.key == key || slices.Contains(p.stoppedDatabases, u.Queue.Database()) }
			if !slices.ContainsFunc(j.problems, saysTheSame) {
				text := fmt.Sprintf("%s: %s has not accepted mail from this member for %s", m.Name, u.Name, j.formatAge(u.Since))
				j.warnWithKey(key, text, seeWaiting)
			}
		}
	}
}

// answerForStopped answers "Is mail delivered?" for the problems that stop the mail of databases. All these problems get the
// same answer. One problem alone would say "Yes, but not to DB1", although together they may stop every database.
func (j *judgement) answerForStopped() {
	var databases []string
	var since mail.Time = unknownSince // becomes the earliest time that a problem knows
	for _, p := range j.problems {
		if len(p.stoppedDatabases) == 0 {
			continue
		}

		databases = append(databases, p.stoppedDatabases...)
		isEarlier := p.stoppedSince != unknownSince && p.stoppedSince < since
		if since == unknownSince || isEarlier {
			since = p.stoppedSince
		}
	}

	slices.Sort(databases)
	databases = slices.Compact(databases)

	for i := range j.problems {
		if p := &j.problems[i]; len(p.stoppedDatabases) > 0 {
			p.delivery = j.deliveredExcept(since, databases)
		}
	}
}

// deliveredExcept returns the answer if mail for some databases is not delivered.
func (j *judgement) deliveredExcept(since mail.Time, databases []string) api.StatusAnswer {
	waiting := 0
	for _, name := range databases {
		waiting += j.waitingByDatabase[name]
	}
	names := english.WordSeries(databases, "and")
	text := fmt.Sprintf("New mail for %s will be queued.", names)
	if waiting > 0 {
		text = fmt.Sprintf("%s for %s %s queued.", english.Plural(waiting, "message", ""), names, english.PluralWord(waiting, "is", "are"))
		if j.Queue.Truncated {
			text = "At least " + text
		}
	}

	if len(databases) == len(j.Databases) {
		return answerNo(since, text)
	}

	// Claim that all other mail is delivered only if no other destination is in trouble.
	isDelayed := func(f api.Outflow) bool {
		flows := f.State == api.FlowUp || f.State == api.FlowAgain
		return !flows && !slices.Contains(databases, f.Queue.Name())
	}
	if !slices.ContainsFunc(j.Flow.Out, isDelayed) {
		text += " All other mail is being delivered."
	}

	if len(databases) > 2 { // the answer must be short, and its explanation lists the names
		names = english.Plural(len(databases), "database", "")
	}
	return answerPartly("not to "+names, since, text)
}

// judgeQueue reports messages that are stuck, or that are less protected than they should be.
func (j *judgement) judgeQueue() {
	q := &j.Queue

	// After an outage, mail that has become too old gets a grace period, so that it is not returned without a fair attempt.
	until := j.Boundary.GraceUntil
	needsGrace := q.Oldest != 0 && q.Oldest.Add(j.MessageExpirationTimeout) < until
	if needsGrace {
		j.warnWithKey("expired mail is in its grace period",
			fmt.Sprintf("queued mail expired during an outage or clock jump; it will be retried until %s, then bounced", until),
			advise("See which mail is queued and why", listQueues))
	}

	// A message is poison if it has caused internal errors.
	if q.Poison > 0 {
		j.warnWithKey("messages are marked as poison",
			countMessages(q.Poison, "is", "are")+" marked as poison", listMessages(api.StatePoison))
	}

	// Waiting counts only the messages that wait for their content, and not those that wait for another attempt.
	if q.Waiting > 0 {
		text := english.Plural(q.Waiting, "message", "") + " cannot be delivered: no running member has the content"
		j.add(problem{
			key:        "messages are waiting for their content",
			text:       text,
			delivery:   answerDegraded(unknownSince, sentence(text)),
			remedies:   []remedy{listMessages(api.StateWaiting), salvageContent},
			lastResort: j.giveUpAwaited(),
		})
	}

	if q.Unrouted > 0 {
		j.warnWithKey("messages have no destination",
			countMessages(q.Unrouted, "is", "are")+" waiting because a mailbox or domain is no longer in the directory",
			listMessages(api.StateUnrouted))
	}

	j.judgeUnprotectedMail()
	j.judgeOverdueMail()
}

// judgeUnprotectedMail reports queued messages that the failure of one member could delay or lose. It reports none while
// replication is switched off, which is a problem of its own.
func (j *judgement) judgeUnprotectedMail() {
	q := &j.Queue
	reportUnprotected := func(n int, state api.State, predicate string) {
		if n > 0 && j.Boundary.Protected {
			text := english.Plural(n, "message", "") + " " + predicate
			j.add(problem{
				key:        "messages are in state " + string(state),
				text:       text,
				protection: answerDegraded(unknownSince, sentence(text)),
				remedies:   []remedy{listMessages(state)},
			})
		}
	}

	// The shadow server of a message is the member that takes over its delivery after a failure.
	reportUnprotected(q.NoShadow, api.StateNoShadow, english.PluralWord(q.NoShadow, "has", "have")+" no shadow server")
	reportUnprotected(q.FewHolders, api.StateFewHolders, "may be on too few members")
}

// judgeOverdueMail reports messages that should have been attempted long ago, although no error is known. It must run after
// the other problems of delivery were added, because it reports only a delay that none of them explains.
func (j *judgement) judgeOverdueMail() {
	q := &j.Queue
	explainsDelay := func(p problem) bool { return p.delivery.Value != "" || len(p.stoppedDatabases) > 0 }
	if q.Overdue > 0 && !slices.ContainsFunc(j.problems, explainsDelay) {
		text := fmt.Sprintf("delivery of %s to mailbox databases is overdue by more than %s",
			english.Plural(q.Overdue, "message", ""), mail.FormatDuration(overdueMax))
		j.add(problem{
			key:      "messages are overdue",
			critical: true,
			text:     text,
			delivery: answerNo(unknownSince, sentence(text)),
			remedies: []remedy{
				advise("See which queues are delayed", listQueues),
				advise("Check the members' logs", "journalctl -u mailraft -p warning"),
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
	queues := j.Status.Suspensions // the names of the suspended queues
	var databases []string
	for _, s := range j.suspensions {
		if s.Key.Kind() == mail.QueueDatabase {
			databases = append(databases, s.Key.Name())
		}
	}

	names := strings.Join(queues, " ")
	resume := mail.ShellCommand("mailraft queue resume", queues...)
	p := problem{
		text:     "queues are suspended: " + names,
		remedies: []remedy{advise("Resume delivery", resume).withEffect(waitingIsDelivered)},
	}

	subject := "Queue " + names + " has"
	if len(queues) > 1 {
		subject = fmt.Sprintf("%d queues have", len(queues))
	}
	if slices.Contains(queues, api.AllQueues) {
		subject = "All queues have"
		p.remedies[0].Command = resumeAll
		p.delivery = answerNo(oldest.At, "All queues are suspended.")
	} else {
		p.stoppedDatabases = databases
		p.stoppedSince = oldest.At
	}

	p.headline = fmt.Sprintf("%s been suspended for %s%s, delaying mail%s.",
		subject, j.formatAge(oldest.At), mail.Prefix(" by ", oldest.By), mail.Prefix(": ", oldest.Reason))
	j.add(p)
}
