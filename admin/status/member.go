package status

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
)

// This file turns what each member reports about itself (certificates, mail filters, disk, memory) into problems. So the
// status of any member shows the problems of all members. members.go judges the members as a group, such as their quorum.
//
// Each problem has a line for the list of reasons, and commands that help. It can also make the answer to a question of the
// status worse: acceptance answers "Is mail accepted?", and protection "May a disk fail without loss of mail?" (see judge.go).
//
// The last part is about content, the stored bytes of messages. A member reads all its content regularly to find damage
// (Scrub), and fetches damaged or missing content from other members (Refill).

// Problems of a member that are reported only after some time, or some time in advance.
const (
	certWarnTime = 14 * 24 * time.Hour // before a certificate expires; it should have been renewed long before
	damageTime   = 24 * time.Hour      // after damaged content was found; the disk may damage more
)

// Members describes all members, each with the problems that its own report shows.
func Members(v *tables.View, reports api.Reports) []api.MemberInfo {
	now := v.Tables.Applied().Time.Add(reports.Own().StateAge.Std()) // without a leader, the state stands still
	members := view.Members(v, reports)

	for i := range members {
		m := &members[i]
		j := judgement{now: now} // collects only the problems of this member
		report := reports.ByMember[m.ID]
		j.judgeMember(&report.MemberStatus, m)
		for _, p := range j.problems {
			m.Problems = append(m.Problems, p.text)
		}
	}
	return members
}

// judgeReports reports the problems that members find in themselves, beginning with
// the member that replies.
func (j *judgement) judgeReports() {
	// j.Member is the report of the member that makes the status, and j.self is its entry in the list of all members.
	self := &j.Member
	j.judgeMember(self, &j.self)

	// The leader delays resubmission, the sending of delivered mail once more, while any member is short of resources.
	isReported := self.Pressure.Number() != 0 // if this member is short itself, judgePressure has said so
	if reason := j.LeaderView.RequestDelayReason; reason != "" && !isReported {
		j.warnWithKey("resubmission is delayed by back pressure",
			"resubmission is delayed by back pressure: "+reason)
	}

	for _, m := range j.Members {
		if report, replied := j.reports[m.ID]; replied && m.ID != self.ID {
			j.judgeMember(&report.MemberStatus, &m)
		}
	}
}

// judgeMember reports the problems in m, the report of one member. info is what the replicated state says about that member.
func (j *judgement) judgeMember(m *api.MemberStatus, info *api.MemberInfo) {
	host := hostOf(info)

	for _, n := range m.Notices {
		j.warnForMember(n.Name, n.Text)
	}
	j.judgeCertificates(m, host)

	for _, fault := range m.Faults {
		check := advise("Check the configuration on "+m.Name, "mailraft config check").on(host).withEffect("Shows the file and the error.")
		j.warnForMember(m.Name, fault, check)
	}

	for _, milter := range m.Milters {
		if effect := milterEffects[milter.WhenAway]; milter.Away && effect != "" {
			j.add(problem{
				key: m.Name + ": milter " + milter.Name + " is not responding",
				text: fmt.Sprintf("%s: milter %s (%s) has been unavailable for %s, so %s: %s",
					m.Name, milter.Name, milter.Address, formatSpan(milter.AwayFor.Std()), effect, milter.Error),
				headline: fmt.Sprintf("Mail filter %s is not responding, so %s.", milter.Name, effect),
			})
		}
	}

	// A witness only votes. It has no SMTP clients to slow down, and judgeAcceptance reports if its disk is full.
	if !info.Witness {
		j.judgePressure(m, host)
		j.judgeSpace(m, host)
	}

	j.judgeFailedCheck(m, host)
	j.judgeUrgentCheck(m, host)
	j.judgeDamage(m, host)
}

// milterEffects has the consequence for mail while a milter (a mail filter) does not answer, by the configured
// policy. The policy tempfail is missing, because the member then refuses mail, which judgeAcceptance reports.
var milterEffects = map[string]string{
	"accept":     "mail is being accepted without it",
	"quarantine": "mail is being quarantined",
}

// judgeCertificates reports certificates that expire soon: the one with which the member talks to other
// members, and those that it shows to SMTP clients.
func (j *judgement) judgeCertificates(m *api.MemberStatus, host string) {
	if m.CertNotAfter != 0 && m.CertNotAfter.Sub(j.now) < certWarnTime {
		j.warn(fmt.Sprintf("%s: member certificate expires at %s", m.Name, m.CertNotAfter),
			advise("See why "+m.Name+" could not renew it", "journalctl -u mailraft -p warning -g certificate").on(host))
	}

	for _, c := range m.SMTPCerts {
		// Some certificates are valid for a few days only, and would always cause a warning. Warn of those in their last quarter.
		lifetime := c.NotAfter.Sub(c.NotBefore)
		left := c.NotAfter.Sub(j.now)
		if left >= min(certWarnTime, lifetime/4) {
			continue
		}

		p := problem{
			text:     fmt.Sprintf("%s: SMTP certificate %s expires at %s", m.Name, c.File, c.NotAfter),
			headline: fmt.Sprintf("The SMTP certificate on %s expires in %s.", m.Name, formatSpan(left)),
			remedies: []remedy{
				advise("Renew the certificate, for example with certbot", "certbot renew").
					on(host).withEffect("mailraft will load the new file automatically."),
				advise("Or inspect the certificate", "openssl x509 -noout -subject -issuer -enddate -in", c.File).on(host),
			},
		}

		if left <= 0 {
			p.text = fmt.Sprintf("%s: SMTP certificate %s expired at %s", m.Name, c.File, c.NotAfter)
			p.headline = fmt.Sprintf("The SMTP certificate on %s has expired. Clients that verify it will not send mail.", m.Name)
			p.acceptance = answerDegraded(c.NotAfter, fmt.Sprintf("Clients that verify certificates will not send mail to %s.", m.Name))
		}
		j.add(p)
	}
}

// judgePressure reports the resource that causes back pressure. A member whose disk, memory or queue fills up
// first delays resubmissions (level medium), and then refuses new mail (level high).
func (j *judgement) judgePressure(m *api.MemberStatus, host string) {
	// The level of the member is that of its scarcest resource.
	level := m.Pressure.Level
	i := slices.IndexFunc(m.Pressure.Resources, func(r api.Resource) bool { return r.Level == level })
	if level == api.PressureNormal || i < 0 {
		return
	}

	r := &m.Pressure.Resources[i]
	amount := r.Amount(r.Value)
	limit := r.Medium
	effect := "resubmission is delayed"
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
		p.text += fmt.Sprintf(" free (%s threshold: %s)", level, r.Amount(limit))
		p.headline = fmt.Sprintf("The disk on %s is nearly full (%s free), so %s.", m.Name, amount, effect)
		p.remedies = j.freeDisk(host)
	case api.ResourceMemory:
		p.text += fmt.Sprintf(" in use (%s threshold: %s)", level, r.Amount(limit))
		p.headline = fmt.Sprintf("%s is using %s of memory, so %s.", m.Name, amount, effect)
		p.remedies = []remedy{advise("See what is using the memory", "systemd-cgtop --order=memory").on(host)}
	default: // the length of the queue
		p.text += fmt.Sprintf(" (%s threshold: %s)", level, r.Amount(limit))
		p.headline = fmt.Sprintf("The queue is too long (%s), so %s.", amount, effect)
		p.remedies = []remedy{advise("See which destination is backed up", listQueues)}
	}
	j.add(p)
}

// judgeFailedCheck reports files of content that a member cannot read for its check. The files are not known to be damaged, so
// the member does not replace them. But they are not known to be intact either, so another disk may have the only good copy.
func (j *judgement) judgeFailedCheck(m *api.MemberStatus, host string) {
	if m.Scrub.Unchecked == 0 {
		return
	}

	key := m.Name + ": cannot check some messages for corruption"
	j.add(problem{
		key:      key,
		text:     key + ": " + m.Scrub.Error,
		headline: m.Name + " cannot read some of its stored messages.",
		protection: answerDegraded(unknownSince,
			m.Name+" cannot read some messages. Do not erase another member's disk until this is fixed."),
		remedies: []remedy{
			advise("Find the unreadable files and fix the cause", "journalctl -u mailraft -g corrupt").
				on(host).withEffect("The check will be retried automatically."),
		},
	})
}

// judgeUrgentCheck reports that a member checks all its content after damage. Until the check ends, its disk does
// not count as a copy of any message.
func (j *judgement) judgeUrgentCheck(m *api.MemberStatus, host string) {
	if !m.Scrub.Urgent {
		return
	}

	j.add(problem{
		text:     m.Name + ": found corruption and is checking all messages; do not erase any other disk until the check finishes",
		headline: m.Name + " found corruption on its disk and is checking all its messages.",
		protection: answerDegraded(m.Scrub.LastDamageTime,
			"More messages may be corrupt on "+m.Name+". Do not erase another member's disk until the check finishes."),
		remedies: []remedy{findDiskErrors.on(host)},
	})
}

var findDiskErrors = advise("Check for disk errors", "journalctl --dmesg --priority=err")

// judgeDamage reports that the disk of a member has damaged stored content. The member replaces the
// content from other members, but the disk may damage more. So the warning stays for damageTime.
func (j *judgement) judgeDamage(m *api.MemberStatus, host string) {
	unrepaired := m.Refill.Damaged - m.Refill.Repaired
	isRecent := m.Scrub.LastDamageTime != 0 && j.now.Sub(m.Scrub.LastDamageTime) <= damageTime
	if unrepaired <= 0 && !isRecent {
		return
	}

	// The counts of damage begin anew when the member starts. Content that was damaged before then counts as missing.
	unrepaired = max(unrepaired, m.Refill.Missing)
	state := "Those found so far have been restored from other members."
	var protection api.StatusAnswer
	if unrepaired > 0 {
		state = countMessages(int(unrepaired), "still needs", "still need") + " to be restored from other members."
		protection = answerDegraded(m.Scrub.LastDamageTime, "The disk on "+m.Name+" has lost messages. "+state)
	}

	key := m.Name + ": corrupt message content found on disk"
	j.add(problem{
		key:        key,
		text:       key + ": " + m.Scrub.LastDamage,
		headline:   fmt.Sprintf("The disk on %s has corrupted some messages. %s", m.Name, state),
		protection: protection,
		remedies: []remedy{
			findDiskErrors.on(host),
			replaceMember("If you find any, replace the disk and the member", m.Name),
		},
	})
}
