package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// This file reports problems that delay accepted mail or put it at risk, such
// as unavailable destinations, suspended queues and stuck messages. A member
// reports a destination as unusable while all its delivery attempts there are
// failing.

// How long each of these conditions must last before we report it. Short delays
// are normal.
const (
	maxUnusable    = 15 * time.Minute // a destination is unusable, perhaps only because it's restarting
	maxBriefOutage = 45 * time.Second // like maxUnusable, but for a destination that we expect to be up
	maxOverdue     = 15 * time.Minute // a message is due, and its database has received no mail (scan.go)
	maxSuspension  = 24 * time.Hour   // an administrator has suspended a message, and may have forgotten it
)

const (
	listQueues = "mailraft queue list"
	resumeAll  = "mailraft queue resume --all"
)

func adviseListing(state api.State) fix {
	return advise("List the affected messages", "mailraft message list --state", string(state))
}

var inspectQueues = advise("Check the queue size and last reply", listQueues)

var salvageContent = advise("If an old disk is readable, salvage the content from it", "mailraft salvage DIR")

// evaluateMail runs the checks on accepted mail. The order matters, because
// later steps skip anything that an earlier problem already explains.
func (e *evaluator) evaluateMail() {
	e.evaluateDatabases()
	e.evaluateDSNs()
	e.evaluateWebhooks()
	e.evaluateDestinations()
	e.evaluateLimits()
	e.evaluateSmartHosts()
	e.evaluateUnreturned()
	e.evaluateSuspensions()
	e.evaluateQueue()
	// These four must follow evaluateQueue, which doesn't report overdue mail
	// once any problem has a delivery answer.
	e.evaluateBounceRuns()
	e.evaluateMemberDelivery()
	e.evaluateStalls()
	e.evaluateStuckMailboxes()
	e.evaluateImports()
	e.evaluateRequests()
	e.evaluateShortfalls()
	e.evaluateExpiryPause()
}

// evaluateRequests reports open resubmit requests that are waiting for a
// member. Resubmitting a message requires a running member that still has its
// content.
func (e *evaluator) evaluateRequests() {
	for _, r := range e.Requests.Items {
		for _, w := range r.Waiting {
			p := problem{key: "resubmissions are waiting for " + w.Member, text: describeWait(r.ID, w)}
			if w.ContentMissing {
				p.lastResort = e.adviseRemovingAwaited()
			}
			e.add(p)
		}
	}
}

// evaluateExpiryPause reports that mail isn't currently expiring from the
// Safety Net. After a long outage, a failover may still need the old mail, so
// it's retained until the active copies are known to be healthy.
func (e *evaluator) evaluateExpiryPause() {
	if pause := e.SafetyNet.ExpiryPause; pause != nil {
		e.warnWithKey("Safety Net expiry is paused", fmt.Sprintf(
			"Safety Net expiry is paused: there was no quorum from %s to %s, "+
				"and the active copy of %s has not been healthy since; expiry will resume by %s",
			pause.From, pause.Until, strings.Join(pause.Databases, ", "), pause.Ends))
	}
}

// adviseRemovingAwaited returns the last-resort fixes for missing content.
// After recovering from the loss of its majority, the cluster waits for the
// lost members (e.awaitedMembers) in case their disks have the content.
// Removing them ends the wait.
func (e *evaluator) adviseRemovingAwaited() (fixes []fix) {
	for _, name := range e.awaitedMembers {
		fixes = append(fixes,
			advise("Only if the disk in "+name+" is permanently lost, remove the member", "mailraft boundary remove", name).
				withEffect("Requires confirmation. Mail stored only on that disk will be marked as lost."))
	}
	return fixes
}

// describeWait describes what a resubmit request's deliveries are waiting for.
// A wait for missing content never times out, so in that case it also explains
// how to cancel the request.
func describeWait(request string, w api.RequestWait) string {
	text := fmt.Sprintf("request %s: %s for %s", request,
		english.Plural(w.Count, "delivery is waiting", "deliveries are waiting"), w.Member)
	if !w.ContentMissing {
		return text + ", which is down"
	}
	return text + " because no running member has the content; if every disk that had it is permanently lost, " +
		"let the other deliveries finish, then run: mailraft resubmit cancel " + request
}

// evaluateDestinations reports destinations that haven't accepted mail from the
// local member for maxUnusable, and aren't receiving any from other members
// either. This is only critical for mailbox databases, since other servers may
// be run by third parties.
func (e *evaluator) evaluateDestinations() {
	for _, u := range e.Member.Unusable {
		isPersistent := e.Time.Sub(u.Since) >= toleranceFor(u)
		if !isPersistent || e.isReceivingMail(u.Queue) {
			continue
		}
		if e.hasStuckDSNs(u.Queue) {
			continue // evaluateDSNs has already reported that bounces can't be sent there
		}

		text := fmt.Sprintf("%s has not accepted mail for %s", u.Name, e.formatAge(u.Since))
		p := problem{
			key:      unusableKey(e.Member.Name, u.Queue),
			text:     e.Member.Name + ": " + text,
			headline: sentence(text),
		}
		if u.Error != "" {
			p.headline = text + ": " + u.Error
		}

		p.stoppedHop, p.stoppedSince = nextHopOf(u.Queue), u.Since
		p.fixes = adviseForDestination(u)
		if d := e.LookupDatabase(u.Queue.Name()); d != nil && u.Queue.Kind() == mail.QueueDatabase {
			if e.serverFaultStopsDelivery(d) {
				continue // the cause is already reported as a server problem
			}
			if e.mayStillReceiveMail(d) {
				continue // left to evaluateSuspectedCopy and evaluateMemberDelivery
			}
			p.critical = true
			p.stoppedDatabases = []string{d.Name}
			if active := d.ActiveCopy(); active.Name != "" {
				p.fixes = append(adviseRepairingCopy(active, deliveryResumesText), p.fixes...)
			}
		} else if u.Queue.Kind() == mail.QueueRelay {
			p.fixes = append(p.fixes, advise("Once it is accepting mail again, retry delivery", "mailraft queue retry", u.Name))
		}
		e.add(p)
	}
}

// toleranceFor returns how long u may last without a warning, if no other member
// is getting through.
func toleranceFor(u api.UnusableDestination) time.Duration {
	if u.LoginRejected { // waiting won't help
		return maxBriefOutage
	}
	return maxUnusable
}

// adviseForDestination suggests how to investigate an unusable destination.
func adviseForDestination(u api.UnusableDestination) []fix {
	switch {
	case u.Queue == "":
		return []fix{inspectOutbound}
	case u.LoginRejected && directory.HopOf(u.Queue) != "":
		hop := directory.HopOf(u.Queue).String()
		return []fix{advise("Correct the credential, then test the login", "mailraft directory next-hop test", hop)}
	}
	return []fix{inspectQueues}
}

// mayStillReceiveMail reports whether there's evidence that d works, even though
// the local member's attempts are failing. A member with little mail can spend
// hours retrying a single broken mailbox.
func (e *evaluator) mayStillReceiveMail(d *api.Database) bool {
	s, isSuspected := e.LeaderView.Suspicions[d.Name]
	if isSuspected {
		return !s.SeveralMailboxes && !s.TestRejected
	}
	return e.hasRecentDelivery[d.Name]
}

// unusableKey returns the alert key for a member's failure to deliver to a
// destination. queue is empty for the combined MX domains.
func unusableKey(member string, queue mail.QueueKey) string {
	return member + ": cannot deliver to " + cmp.Or(string(queue), "other domains")
}

// isReceivingMail reports whether any member is currently delivering to queue's
// destination.
func (e *evaluator) isReceivingMail(queue mail.QueueKey) bool {
	return slices.ContainsFunc(e.Flow.Out, func(f api.Outflow) bool { return f.Queue == queue && f.Rate > 0 })
}

// evaluateMemberDelivery reports individual members that can't deliver to a
// destination, for example because of a firewall rule. Each member delivers its
// own messages, so those stay queued even if other members get through.
// Destinations covered by an earlier problem, such as one from
// evaluateDestinations, are skipped.
func (e *evaluator) evaluateMemberDelivery() {
	for _, m := range e.Members {
		for _, u := range e.reports[m.ID].Unusable {
			if e.hasStuckDSNs(u.Queue) {
				continue
			}

			// A third party's server may well be down for a while. Be less
			// tolerant with our own databases, and with servers that other
			// members can reach.
			limit := toleranceFor(u)
			if u.Queue.Kind() == mail.QueueDatabase || e.isReceivingMail(u.Queue) {
				limit = maxBriefOutage
			}
			if e.Time.Sub(u.Since) < limit {
				continue
			}

			key := unusableKey(m.Name, u.Queue)
			// Queue.Database names the database for both its regular and its
			// resubmit queue. For other queues it's "", so only the key can
			// match.
			isDuplicate := func(p problem) bool { return p.key == key || slices.Contains(p.stoppedDatabases, u.Queue.Database()) }
			if !slices.ContainsFunc(e.problems, isDuplicate) {
				text := fmt.Sprintf("%s: %s has not accepted mail from this member for %s", m.Name, u.Name, e.formatAge(u.Since))
				p := problem{
					key:      key,
					text:     text + phrase.Prefix(": ", u.Error),
					headline: sentence(text),
					delivery: e.answerForFailingMembers(u.Queue, u.Since),
					fixes:    adviseForDestination(u),
				}
				if !e.isReceivingMail(u.Queue) {
					p.stoppedHop, p.stoppedSince = nextHopOf(u.Queue), u.Since
				}
				e.add(p)
			}
		}
	}
}

// evaluateBounceRuns reports databases and next hops that are rejecting all of a
// member's mail. This isn't critical, because a burst of spam looks the same.
func (e *evaluator) evaluateBounceRuns() {
	for _, m := range e.Members {
		for _, run := range e.reports[m.ID].Bouncing {
			if e.isRejectingAll(directory.Addr(run.Database)) {
				continue
			}
			key := m.Name + ": all recent deliveries to " + run.Database + " have bounced"
			p := problem{key: key, text: key + ": " + run.Reply, fixes: []fix{adviseListing(api.StateFailed)}}
			if e.LookupDatabase(run.Database) != nil {
				p.delivery = e.answerForFailingMembers(mail.QueueDatabase.Key(run.Database), run.Since)
				p.fixes = append(p.fixes, advise("Fix the mailbox server, then deliver the bounced mail",
					"mailraft resubmit add --bounced --database", run.Database))
			}
			e.add(p)
		}
	}
}

// answerForFailingMembers returns the delivery answer for a queue whose mail is
// being deferred or bounced on some members. It's empty unless the queue is a
// database's.
func (e *evaluator) answerForFailingMembers(queue mail.QueueKey, since mail.Time) api.StatusAnswer {
	if queue.Kind() != mail.QueueDatabase {
		return api.StatusAnswer{}
	}

	isUnusable := func(u api.UnusableDestination) bool { return u.Queue == queue }
	isBouncing := func(run api.BounceRun) bool { return run.Database == queue.Name() }
	var failing []string
	othersMayWork := len(e.Databases) > 1
	for _, m := range e.Members {
		if r := e.reports[m.ID]; slices.ContainsFunc(r.Unusable, isUnusable) || slices.ContainsFunc(r.Bouncing, isBouncing) {
			failing = append(failing, m.Name)
		} else if m.State == api.MemberUp && !m.Witness {
			othersMayWork = true
		}
	}

	text := queue.Name() + " is not accepting mail from " + english.WordSeries(failing, "or") + "."
	if othersMayWork {
		return answerPartly("not all", since, text)
	}
	return answerNo(since, text)
}

// setStoppedDeliveryAnswers sets the delivery answer for every problem that has
// stoppedDatabases. writeResults calls it once all problems have been added.
// They all get the same combined answer, because one might otherwise say "Yes,
// but not to DB1" and another "Yes, but not to DB2" when those are the only two
// databases.
func (e *evaluator) setStoppedDeliveryAnswers() {
	var databases []string
	var since mail.Time = unknownStartTime // earliest known start time
	for _, p := range e.problems {
		if len(p.stoppedDatabases) == 0 {
			continue
		}

		databases = append(databases, p.stoppedDatabases...)
		isEarlier := p.stoppedSince != unknownStartTime && p.stoppedSince < since
		if since == unknownStartTime || isEarlier {
			since = p.stoppedSince
		}
	}

	slices.Sort(databases)
	databases = slices.Compact(databases)

	for i := range e.problems {
		if p := &e.problems[i]; len(p.stoppedDatabases) > 0 {
			p.delivery = e.deliveredExcept(since, databases)
		}
	}
}

// deliveredExcept returns the delivery answer for when the given databases
// aren't receiving mail.
func (e *evaluator) deliveredExcept(since mail.Time, databases []string) api.StatusAnswer {
	waiting := 0
	for _, name := range databases {
		waiting += e.queuedByDatabase[name]
	}
	names := english.WordSeries(databases, "and")
	text := fmt.Sprintf("New mail for %s will be queued.", names)
	if waiting > 0 {
		text = fmt.Sprintf("%s for %s %s queued.", english.Plural(waiting, "message", ""), names, english.PluralWord(waiting, "is", "are"))
		// The queue may have been too long to count in full.
		if e.Queue.Truncated {
			text = "At least " + text
		}
	}

	if len(databases) == len(e.Databases) {
		return answerNo(since, text)
	}

	// Only claim that other mail is being delivered if no other destination is delayed.
	isDelayed := func(f api.Outflow) bool {
		flows := f.State == api.FlowUp || f.State == api.FlowResubmitting
		return !flows && !slices.Contains(databases, f.Queue.Name())
	}
	if !slices.ContainsFunc(e.Flow.Out, isDelayed) {
		text += " All other mail is being delivered."
	}

	if len(databases) > 2 { // keep the short answer short; text has the full list
		names = english.Plural(len(databases), "database", "")
	}
	return answerPartly("not to "+names, since, text)
}

// evaluateQueue reports queued messages that are stuck or insufficiently replicated.
func (e *evaluator) evaluateQueue() {
	q := &e.Queue

	// Only mention the grace period if the oldest queued message would
	// otherwise expire before it ends.
	until := e.Boundary.GraceUntil
	needsGrace := q.Oldest != 0 && q.Oldest.Add(e.MessageExpirationTimeout) < until
	if needsGrace {
		e.warnWithKey("expired mail is in its grace period",
			fmt.Sprintf("queued mail expired during an outage or clock jump; it will be retried until %s, then bounced", until),
			advise("See which mail is queued and why", listQueues))
	}

	if q.Poison > 0 {
		e.add(problem{
			key:    "messages are marked as poison",
			extent: q.Poison,
			text:   countMessages(q.Poison, "is", "are") + " marked as poison",
			fixes:  []fix{adviseListing(api.StatePoison)},
		})
	}

	// Suspended mail never expires, so its sender isn't told either.
	if e.longSuspended > 0 {
		e.add(problem{
			key:    "messages are suspended",
			extent: e.longSuspended,
			text:   countMessages(e.longSuspended, "has", "have") + " been suspended for more than a day",
			fixes:  []fix{adviseListing(api.StateSuspended).withEffect("Then resume, bounce or remove them.")},
		})
	}

	// Waiting counts messages whose content isn't on any running member, not
	// those waiting for a retry.
	if q.Waiting > 0 {
		text := english.Plural(q.Waiting, "message", "") + " cannot be delivered: no running member has the content"
		e.add(problem{
			key:        "messages are waiting for their content",
			extent:     q.Waiting,
			text:       text,
			delivery:   answerDegraded(unknownStartTime, sentence(text)),
			fixes:      []fix{adviseListing(api.StateWaiting), salvageContent},
			lastResort: e.adviseRemovingAwaited(),
		})
	}

	if q.Unrouted > 0 {
		e.add(problem{
			key:    "messages have no destination",
			extent: q.Unrouted,
			text:   countMessages(q.Unrouted, "is", "are") + " waiting because a mailbox or domain is no longer in the directory",
			fixes:  []fix{adviseListing(api.StateUnrouted)},
		})
	}

	e.evaluateUnprotectedMail()
	e.evaluateOverdueMail()
}

// evaluateUnprotectedMail reports queued messages that a single member failure
// could delay or lose. It does nothing while shadow redundancy is disabled,
// since that is reported separately.
func (e *evaluator) evaluateUnprotectedMail() {
	q := &e.Queue
	reportUnprotected := func(n int, state api.State, predicate string) {
		if n > 0 && e.Boundary.Protected {
			text := english.Plural(n, "message", "") + " " + predicate
			e.add(problem{
				key:        "messages are in state " + string(state),
				text:       text,
				protection: answerDegraded(unknownStartTime, sentence(text)),
				fixes:      []fix{adviseListing(state)},
			})
		}
	}

	reportUnprotected(q.NoShadow, api.StateNoShadow, english.PluralWord(q.NoShadow, "has", "have")+" no shadow server")
	reportUnprotected(q.UnderReplicated, api.StateUnderReplicated, "may be on too few members")
}

// evaluateOverdueMail reports messages that are long overdue for a delivery
// attempt for no known reason. Call it after adding the problems that could
// explain the delay, because it does nothing if there are any.
func (e *evaluator) evaluateOverdueMail() {
	q := &e.Queue
	explainsDelay := func(p problem) bool { return p.delivery.Value != "" || len(p.stoppedDatabases) > 0 }
	if q.Overdue > 0 && !slices.ContainsFunc(e.problems, explainsDelay) {
		text := fmt.Sprintf("delivery of %s to mailbox databases is overdue by more than %s",
			english.Plural(q.Overdue, "message", ""), mail.FormatDuration(maxOverdue))
		e.add(problem{
			key:      "messages are overdue",
			critical: true,
			text:     text,
			delivery: answerNo(unknownStartTime, sentence(text)),
			fixes: []fix{
				advise("See which queues are delayed", listQueues),
				e.eachProcess().advise("Check the members' logs", showLog("-p warning")),
			},
		})
	}
}

// evaluateSuspensions reports suspended queues. Suspension is deliberate, so
// the problem isn't critical.
func (e *evaluator) evaluateSuspensions() {
	if len(e.suspensions) == 0 {
		return
	}

	oldest := slices.MinFunc(e.suspensions, func(a, b tables.Suspension) int { return cmp.Compare(a.At, b.At) })
	queues := e.Status.Suspensions // one name for each of e.suspensions; api.AllQueues if it covers every queue
	var databases []string
	for _, s := range e.suspensions {
		if s.Key.Kind() == mail.QueueDatabase {
			databases = append(databases, s.Key.Name())
		}
	}

	names := strings.Join(queues, " ")
	resume := phrase.ShellCommand("mailraft queue resume", queues...)
	p := problem{
		// The text contains no counts or ages, so it also serves as the key.
		text:  "queues are suspended: " + names,
		fixes: []fix{advise("Resume delivery", resume).withEffect(deliveryResumesText)},
	}

	subject := "Queue " + names + " has"
	if len(queues) > 1 {
		subject = fmt.Sprintf("%d queues have", len(queues))
	}
	if slices.Contains(queues, api.AllQueues) {
		subject = "All queues have"
		p.fixes[0].Command = resumeAll
		p.delivery = answerNo(oldest.At, "All queues are suspended.")
	} else {
		p.stoppedDatabases = databases
		p.stoppedSince = oldest.At
	}

	p.headline = fmt.Sprintf("%s been suspended for %s%s, delaying mail%s.",
		subject, e.formatAge(oldest.At), phrase.Prefix(" by ", oldest.By), phrase.Prefix(": ", oldest.Reason))
	e.add(p)
}
