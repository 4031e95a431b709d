package status

import (
	"fmt"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/view"
	"mailraft/fsm/tables"
)

// Problems of a member that are reported only after some time, or some time in advance.
const (
	certWarnTime = 14 * 24 * time.Hour // before a certificate expires; it should have been renewed long before
	damageTime   = 24 * time.Hour      // after damaged content was found; the disk may damage more
)

// Members describes all members, each with the problems that its own report shows.
func Members(v *tables.View, reports api.Reports) []api.MemberInfo {
	now := v.Tables.Applied().Time.Add(reports.Own().StateAge.Std())
	members := view.Members(v, reports)
	for i := range members {
		m, j := &members[i], judgement{now: now}
		report := reports.ByMember[m.ID]
		j.judgeMember(&report.MemberStatus, m.Host)
		for _, p := range j.problems {
			m.Problems = append(m.Problems, p.text)
		}
	}
	return members
}

// judgeReports reports the problems that members and front ends find in themselves, beginning with
// the member that replies.
func (j *judgement) judgeReports() {
	self := &j.st.Member
	j.judgeMember(self, j.hostOf(self.ID))
	if reason := j.st.LeaderView.RequestDelayReason; reason != "" && self.Pressure.Number() == 0 {
		j.warnAs("resubmission waits because of back pressure",
			"resubmission waits because of back pressure: "+reason)
	}
	for _, text := range self.FrontendProblems {
		j.warnAs(stablePart(text), text)
	}
	for _, m := range j.st.Members {
		if report, replied := j.reports[m.ID]; replied && m.ID != self.ID {
			j.judgeMember(&report.MemberStatus, j.hostOf(m.ID))
		}
	}
}

func (j *judgement) judgeMember(m *api.MemberStatus, host string) {
	for _, n := range m.Notices {
		j.warnAs(n.Name+": "+stablePart(n.Text), n.Name+": "+n.Text)
	}
	j.judgeCertificates(m, host)
	for _, fault := range m.Faults {
		j.warnAs(m.Name+": "+stablePart(fault),
			m.Name+": "+fault, api.Action{Label: "Check the configuration of " + m.Name, Host: host, Command: "mailraft config check", Effect: "Names the file and the error."})
	}
	for i := range m.Milters {
		if x := &m.Milters[i]; x.Away && x.WhenAway != "tempfail" { // with tempfail the member refuses mail, which judgeAcceptance reports
			j.add(problem{key: m.Name + ": milter " + x.Name + " does not answer",
				text:     fmt.Sprintf("%s: milter %s (%s) has been away for %s, %s: %s", m.Name, x.Name, x.Address, formatSpan(x.AwayFor.Std()), milterEffect(x), x.Error),
				headline: fmt.Sprintf("The mail filter %s does not answer, and %s.", x.Name, milterEffect(x))})
		}
	}
	j.judgePressure(m, host)
	j.judgeDamage(m, host)
}

func (j *judgement) judgeCertificates(m *api.MemberStatus, host string) {
	if m.CertNotAfter != 0 && m.CertNotAfter.Sub(j.now) < certWarnTime {
		j.warn(fmt.Sprintf("%s: its certificate expires at %s", m.Name, m.CertNotAfter),
			api.Action{Label: "See why " + m.Name + " could not renew it", Host: host, Command: "journalctl -u mailraft -p warning -g certificate"})
	}
	for _, c := range m.SMTPCerts {
		lifetime := c.NotAfter.Sub(c.NotBefore) // some certificates are valid for a few days only
		left := c.NotAfter.Sub(j.now)
		if left >= min(certWarnTime, lifetime/4) {
			continue
		}
		p := problem{text: fmt.Sprintf("%s: the SMTP certificate %s expires at %s", m.Name, c.File, c.NotAfter),
			headline: fmt.Sprintf("The SMTP certificate of %s expires in %s.", m.Name, formatSpan(left)),
			remedies: []api.Action{{Label: "Renew the certificate, for example with certbot", Host: host, Command: "certbot renew", Effect: "mailraft uses the new file by itself."},
				{Label: "Or see which certificate it is", Host: host, Command: "openssl x509 -noout -subject -issuer -enddate -in " + c.File}}}
		if left <= 0 {
			p.text = fmt.Sprintf("%s: the SMTP certificate %s has expired at %s", m.Name, c.File, c.NotAfter)
			p.headline = fmt.Sprintf("The SMTP certificate of %s has expired. Clients that check it send no mail.", m.Name)
			p.answers.Accepted = yesBut("", c.NotAfter, fmt.Sprintf("Clients that check certificates send no mail to %s.", m.Name))
		}
		j.add(p)
	}
}

// milterEffect returns the consequence for mail while a milter is away.
func milterEffect(m *api.Milter) string {
	if m.WhenAway == "quarantine" {
		return "mail is put into quarantine"
	}
	return "mail is accepted without it"
}

// judgePressure reports the resource that causes back pressure.
func (j *judgement) judgePressure(m *api.MemberStatus, host string) {
	p := &m.Pressure
	i := slices.IndexFunc(p.Resources, func(r api.Resource) bool { return r.Level == p.Level })
	if p.Level == api.PressureNormal || i < 0 {
		return
	}
	r := &p.Resources[i]
	limit, effect := r.Medium, "resubmission waits"
	if p.Level == api.PressureHigh {
		limit, effect = r.High, "no new mail is accepted"
	}
	x := problem{key: fmt.Sprintf("%s: back pressure is %s: %s", m.Name, p.Level, r.Name),
		text: fmt.Sprintf("%s: back pressure is %s, %s: %s", m.Name, p.Level, effect, r.Name)}
	switch r.Name {
	case api.ResourceDisk:
		x.text += fmt.Sprintf(": %s is free, %s begins below %s", r.Amount(r.Value), r.Level, r.Amount(limit))
		x.headline = fmt.Sprintf("The disk of %s is nearly full: %s is free, and %s.", m.Name, r.Amount(r.Value), effect)
		x.remedies = freeDisk(host)
	case api.ResourceMemory:
		x.text += fmt.Sprintf(": %s is in use, %s begins at %s", r.Amount(r.Value), r.Level, r.Amount(limit))
		x.headline = fmt.Sprintf("%s uses %s of memory, and %s.", m.Name, r.Amount(r.Value), effect)
		x.remedies = []api.Action{{Label: "See which program needs the memory", Host: host, Command: "systemd-cgtop --order=memory"}}
	default:
		x.text += fmt.Sprintf(": %s, %s begins at %s", r.Amount(r.Value), r.Level, r.Amount(limit))
		x.headline = fmt.Sprintf("The queue is too long: %s, and %s.", r.Amount(r.Value), effect)
		x.remedies = []api.Action{{Label: "See which destination the mail waits for", Command: listQueues}}
	}
	j.add(x)
}

// judgeDamage reports that the disk of a member has damaged stored content. The member replaces the
// content from the others, but the disk may damage more.
func (j *judgement) judgeDamage(m *api.MemberStatus, host string) {
	left := m.Refill.Damaged - m.Refill.Repaired
	if left <= 0 && (m.Scrub.LastDamageTime == 0 || j.now.Sub(m.Scrub.LastDamageTime) > damageTime) {
		return
	}
	left = max(left, m.Refill.Missing) // after a start, damaged contents count as missing
	state := "All of them were replaced from other members."
	if left > 0 {
		state = countMessages(int(left), "still has", "still have") + " to be replaced from other members."
	}
	j.add(problem{key: m.Name + ": its disk has damaged stored content",
		text:     fmt.Sprintf("%s: its disk has damaged stored content: %s", m.Name, m.Scrub.LastDamage),
		headline: fmt.Sprintf("The disk of %s has damaged stored messages. %s", m.Name, state),
		remedies: []api.Action{{Label: "Look for errors of the disk", Host: host, Command: "journalctl --dmesg --priority=err"},
			{Label: "If there are any, replace the disk and the member", Command: "mailraft boundary token --replace " + m.Name, Effect: "Prints a token with which the new host joins."}}})
}
