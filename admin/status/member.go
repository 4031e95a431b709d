package status

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
)

// This file finds problems in what each member reports about itself:
// certificates, mail filters, disk space, memory and corrupt content. Every
// member's report is evaluated, so the status covers the whole cluster no
// matter which member builds it. For problems with the members as a group, such
// as loss of quorum, see members.go.

const (
	// certWarnPeriod is how far in advance we warn that a certificate will
	// expire. It should have been renewed long before then.
	certWarnPeriod       = 14 * 24 * time.Hour
	corruptionWarnPeriod = 24 * time.Hour // keep warning this long after finding corruption, which may recur
	maxIssuerSkew        = time.Minute    // a certificate that was just issued may start slightly ahead of our clock
)

// Members returns a description of every member, with Problems filled in from
// that member's own report. A member that didn't respond has an empty report,
// and therefore no Problems.
func Members(v *tables.View, reports api.Reports) []api.MemberInfo {
	now := v.Tables.Applied().Time.Add(reports.Own().StateAge.Std()) // the state's time doesn't advance without a leader
	members := view.Members(v, reports)

	for i := range members {
		m := &members[i]
		report := reports.ByMember[m.ID]
		e := evaluator{Status: &api.Status{}, now: now} // collects only this member's problems
		e.evaluateMember(&report.MemberStatus, m)
		for _, p := range e.problems {
			m.Problems = append(m.Problems, p.text)
		}
	}
	return members
}

// evaluateMemberReports evaluates each member's report, starting with the local member's.
func (e *evaluator) evaluateMemberReports() {
	self := &e.Member
	e.evaluateMember(self, &e.selfInfo)

	// The leader delays manual requests while any member is under back pressure.
	// If the local member is under pressure itself, leave the warning to
	// evaluatePressure, which runs for every member except a witness.
	alreadyReported := self.Pressure.Number() != 0 && !e.selfInfo.Witness
	if reason := e.LeaderView.RequestDelayReason; reason != "" && !alreadyReported {
		e.warnWithKey("manual resubmission is delayed by back pressure",
			"manual resubmission is delayed by back pressure: "+reason)
	}

	for _, m := range e.Members {
		if report, replied := e.reports[m.ID]; replied && m.ID != self.ID {
			e.evaluateMember(&report.MemberStatus, &m)
		}
	}
}

// evaluateMember reports the problems in m, a member's report about itself.
// info describes the same member according to the replicated state, and
// supplies the host on which to run any suggested commands.
func (e *evaluator) evaluateMember(m *api.MemberStatus, info *api.MemberInfo) {
	proc := e.processOf(info)
	proc.name = m.Name

	e.evaluateNotices(m)
	e.evaluateCertificates(m, proc)

	for _, fault := range detailsOrTexts(m.FaultDetails, m.Faults) {
		check := proc.adviseRunning("Check the configuration on "+m.Name, "mailraft config check")
		e.warnForMember(proc, fault, check.withEffect("Shows the file and the error."))
	}

	for _, milter := range m.Milters {
		// If it's unreachable, tempfail makes the member refuse mail, which
		// evaluateAcceptance reports. If it only fails messages, there's no Refusal.
		if milter.DefaultAction == "tempfail" && info.Refusal != nil {
			continue
		}
		if effect := milterEffects[milter.DefaultAction]; milter.Unreachable && effect != "" {
			e.add(problem{
				key: m.Name + ": milter " + milter.Name + " is not responding",
				text: fmt.Sprintf("%s: milter %s (%s) has been unavailable for %s, so %s: %s",
					m.Name, milter.Name, milter.Address, formatSpan(milter.UnreachableFor.Std()), effect, milter.Error),
				headline: fmt.Sprintf("Mail filter %s is not responding, so %s.", milter.Name, effect),
				fixes:    []fix{proc.advise("Start the filter, or see why it is failing", showRecentWarnings)},
			})
		}
	}

	// A witness has no SMTP clients to throttle when it's short of resources.
	// If its disk is full, evaluateAcceptance reports that.
	if !info.Witness {
		e.evaluatePressure(m, proc)
		e.evaluateSpace(m, proc)
	}

	e.evaluateUnreadableContent(m, proc)
	e.evaluateUrgentScrub(m, proc)
	e.evaluateCorruption(m, proc)
}

// evaluateNotices reports the notices in m, which can be about any member, or
// about a host that hasn't joined.
func (e *evaluator) evaluateNotices(m *api.MemberStatus) {
	for _, n := range m.Notices {
		about := api.MemberInfo{ID: n.Member}
		if i := slices.IndexFunc(e.Members, func(x api.MemberInfo) bool { return x.ID == n.Member }); i >= 0 {
			about = e.Members[i]
		}
		about.Name = n.Name
		e.warnForMember(e.processOf(&about), n.MemberProblem)
	}
}

// milterEffects describes what happens to mail while a milter (mail filter) is
// unavailable, for each failure policy.
var milterEffects = map[string]string{
	"tempfail":   "mail is being deferred",
	"accept":     "mail is being accepted without it",
	"quarantine": "mail is being quarantined",
}

// evaluateCertificates reports certificates that have expired or are about to.
// It covers both the member certificate, used within the cluster, and those
// presented to SMTP clients, which may also not be valid yet.
func (e *evaluator) evaluateCertificates(m *api.MemberStatus, proc process) {
	if m.CertNotAfter != 0 && m.CertNotAfter.Sub(e.now) < certWarnPeriod {
		e.warn(fmt.Sprintf("%s: member certificate expires at %s", m.Name, m.CertNotAfter),
			proc.advise("See why "+m.Name+" could not renew it", showLog("-p warning -g certificate")))
	}

	findSecret := advise("Put a valid certificate in the pod's Secret", "kubectl describe pod").withEffect("Shows the Secret's name.")
	for _, c := range m.SMTPCerts {
		if c.NotBefore.Sub(e.now) > maxIssuerSkew {
			e.add(problem{
				text:       fmt.Sprintf("%s: SMTP certificate %s is not valid until %s", m.Name, c.File, c.NotBefore),
				headline:   fmt.Sprintf("The SMTP certificate on %s is not valid yet. Clients that verify it will not send mail.", m.Name),
				acceptance: answerDegraded(unknownStartTime, "Clients that verify certificates will not send mail to "+m.Name+"."),
				fixes: proc.unlessPod(findSecret, advise("Check its dates and the clock, and restore the previous certificate if necessary",
					"openssl x509 -noout -subject -dates -in", c.File)),
			})
			continue
		}

		// A certificate that is valid for only a few days would always trigger
		// the warning, so wait until the last quarter of its lifetime.
		lifetime := c.NotAfter.Sub(c.NotBefore)
		left := c.NotAfter.Sub(e.now)
		if left >= min(certWarnPeriod, lifetime/4) {
			continue
		}

		p := problem{
			text:     fmt.Sprintf("%s: SMTP certificate %s expires at %s", m.Name, c.File, c.NotAfter),
			headline: fmt.Sprintf("The SMTP certificate on %s expires in %s.", m.Name, formatSpan(left)),
			fixes: proc.unlessPod(findSecret,
				advise("Renew the certificate, for example with certbot", "certbot renew").
					withEffect("mailraft will load the new file automatically."),
				advise("Or inspect the certificate", "openssl x509 -noout -subject -issuer -enddate -in", c.File)),
		}

		if left <= 0 {
			p.text = fmt.Sprintf("%s: SMTP certificate %s expired at %s", m.Name, c.File, c.NotAfter)
			p.headline = fmt.Sprintf("The SMTP certificate on %s has expired. Clients that verify it will not send mail.", m.Name)
			p.acceptance = answerDegraded(c.NotAfter, fmt.Sprintf("Clients that verify certificates will not send mail to %s.", m.Name))
		}
		e.add(p)
	}
}

// evaluatePressure reports back pressure and the resource causing it.
func (e *evaluator) evaluatePressure(m *api.MemberStatus, proc process) {
	// The member's overall level is that of its scarcest resource.
	level := m.Pressure.Level
	i := slices.IndexFunc(m.Pressure.Resources, func(r api.Resource) bool { return r.Level == level })
	if level == api.PressureNormal || i < 0 {
		return
	}

	r := &m.Pressure.Resources[i]
	amount := r.FormatAmount(r.Value)
	limit := r.Medium
	effect := "manual resubmission is delayed"
	if level == api.PressureHigh {
		limit = r.High
		effect = "new mail is being refused"
	}

	p := problem{
		key:  fmt.Sprintf("%s: back pressure is %s: %s", m.Name, level, r.Name),
		text: fmt.Sprintf("%s: back pressure is %s, so %s: %s: %s", m.Name, level, effect, r.Name, amount),
	}

	switch r.Name {
	case api.ResourceDisk:
		p.text += fmt.Sprintf(" free (%s threshold: %s)", level, r.FormatAmount(limit))
		p.headline = fmt.Sprintf("The disk on %s is nearly full (%s free), so %s.", m.Name, amount, effect)
		p.fixes = e.adviseFullDisk(proc)
	case api.ResourceMemory:
		p.text += fmt.Sprintf(" in use (%s threshold: %s)", level, r.FormatAmount(limit))
		p.headline = fmt.Sprintf("%s is using %s of memory, so %s.", m.Name, amount, effect)
		p.fixes = []fix{proc.advise("See what is using the memory", showMemory)}
	default: // queue length
		p.text += fmt.Sprintf(" (%s threshold: %s)", level, r.FormatAmount(limit))
		p.headline = fmt.Sprintf("The queue is too long (%s), so %s.", amount, effect)
		p.fixes = []fix{advise("See which destination is backed up", listQueues)}
	}
	e.add(p)
}

// evaluateUnreadableContent reports content files that a member couldn't read
// during its scrub. They aren't known to be corrupt, so the member doesn't
// replace them. They aren't known to be intact either, so another disk may hold
// the only good copy.
func (e *evaluator) evaluateUnreadableContent(m *api.MemberStatus, proc process) {
	if m.Scrub.Unchecked == 0 {
		return
	}

	key := m.Name + ": cannot check some messages for corruption"
	e.add(problem{
		key:      key,
		text:     key + ": " + m.Scrub.Error,
		headline: m.Name + " cannot read some of its stored messages.",
		protection: answerDegraded(unknownStartTime,
			m.Name+" cannot read some messages. Do not erase another member's disk until this is fixed."),
		fixes: []fix{
			proc.advise("Find the unreadable files and fix the cause", showLog("-g corrupt")).
				withEffect("The check will be retried automatically."),
		},
	})
}

// evaluateUrgentScrub reports that a member is verifying all its content after
// finding corruption. Until it finishes, its disk doesn't count as a copy of
// any message.
func (e *evaluator) evaluateUrgentScrub(m *api.MemberStatus, proc process) {
	if !m.Scrub.Urgent {
		return
	}

	e.add(problem{
		text:     m.Name + ": found corruption and is checking all messages; do not erase any other disk until the check finishes",
		headline: m.Name + " found corruption on its disk and is checking all its messages.",
		protection: answerDegraded(m.Scrub.LastDamageTime,
			"More messages may be corrupt on "+m.Name+". Do not erase another member's disk until the check finishes."),
		fixes: []fix{proc.advise("Check for disk errors", showDiskErrors)},
	})
}

// evaluateCorruption reports corrupt content on a member's disk. The member
// restores the content from other members, but the disk may corrupt more, so
// the warning remains for corruptionWarnPeriod even if everything has been
// repaired.
func (e *evaluator) evaluateCorruption(m *api.MemberStatus, proc process) {
	unrepaired := m.Refill.Unrepaired
	isRecent := m.Scrub.LastDamageTime != 0 && e.now.Sub(m.Scrub.LastDamageTime) <= corruptionWarnPeriod
	if unrepaired <= 0 && !isRecent {
		return
	}

	// Unrepaired is reset when the member restarts. Missing counts all the
	// content that the member needs but doesn't have, so it also covers
	// corruption found before then.
	unrepaired = max(unrepaired, m.Refill.Missing)
	state := "Those found so far have been restored from other members."
	if m.Refill.Repaired < m.Refill.Damaged {
		state = "Those found so far have been restored from other members, or are no longer needed."
	}
	var protection api.StatusAnswer
	if unrepaired > 0 {
		state = countMessages(int(unrepaired), "still needs", "still need") + " to be restored from other members."
		protection = answerDegraded(m.Scrub.LastDamageTime, "The disk on "+m.Name+" has lost messages. "+state)
	}

	key := m.Name + ": corrupt message content found on disk"
	e.add(problem{
		key:        key,
		extent:     int(m.Refill.Damaged),
		text:       key + ": " + m.Scrub.LastDamage,
		headline:   fmt.Sprintf("The disk on %s has corrupted some messages. %s", m.Name, state),
		protection: protection,
		fixes: []fix{
			proc.advise("Check for disk errors", showDiskErrors),
			proc.adviseReplacing("If you find any, replace the disk and the member"),
		},
	})
}
