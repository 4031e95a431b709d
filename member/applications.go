package member

import (
	"slices"

	"mailraft/admin/api"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/smtpd"
)

// The applications' policies are replicated, but the logins, webhooks and DKIM keys
// that they depend on are in each member's configuration. This file reports what's
// missing here.

// reportApplications returns what this member knows about the applications.
func (m *Member) reportApplications() api.ApplicationReport {
	r := api.ApplicationReport{LimitedLogins: m.smtp.LimitedLogins(), Granted: map[string]mail.Time{}, Unsigned: map[string]mail.Time{}}
	for name, c := range m.deliverer.ApplicationCounts() {
		if c.Granted > c.Unsigned {
			r.Granted[name] = c.Granted
		} else if c.Unsigned != 0 {
			r.Unsigned[name] = c.Unsigned
		}
	}

	logins, isComplete := m.knownLogins()
	for _, a := range m.queue.Applications() {
		if isComplete && len(a.Networks) == 0 && !logins[a.Name] {
			r.WithoutLogin = append(r.WithoutLogin, a.Name)
		}
	}
	return r
}

// knownLogins returns the keys of the users and client certificates that may relay.
// isComplete is false if there are users that can't be listed, such as Dovecot's.
func (m *Member) knownLogins() (logins map[string]bool, isComplete bool) {
	logins = map[string]bool{}
	for _, name := range m.cfg.SMTP.RelayClientNames() {
		logins[directory.ApplicationKey(name)] = true
	}

	lister, isListable := m.users.(smtpd.UserLister)
	if isListable {
		for _, u := range lister.All() {
			logins[directory.ApplicationKey(u.Name)] = true
		}
	}
	return logins, isListable || m.users == nil
}

// missingSectionNotices reports the webhooks and DKIM keys that the directory names,
// but this member's configuration lacks. Unusable files are faults instead.
func (m *Member) missingSectionNotices() (notices []mail.MemberProblem) {
	if m.id.Witness {
		return nil
	}
	add := func(kind, subject, format string, args ...any) {
		fix := mail.Fix{Label: "Add it, then reload " + m.cfg.Name, Task: mail.TaskReload}
		p := mail.Problemf(kind, subject, format, args...).WithFixes(fix)
		if !slices.ContainsFunc(notices, func(x mail.MemberProblem) bool { return x.Kind == kind && x.Subject == subject }) {
			notices = append(notices, p)
		}
	}

	v := m.fsm.View()
	defer v.Close()
	for _, a := range v.Applications() {
		if _, ok := m.cfg.Deliver.Webhooks[a.Webhook]; a.Webhook != "" && !ok {
			add("missing-webhook", a.Webhook,
				"cannot post the events of %s: [deliver.webhook.%s] is missing from the configuration", a.Name, a.Webhook)
		}
	}
	for hop := range v.NextHops() {
		for _, domain := range hop.DKIM {
			if key := directory.DomainKey(domain); !m.cfg.Deliver.HasSigningKey(key) && isInUse(v, hop) {
				add("missing-dkim-key", key,
					"cannot sign mail for %s, which has to wait: its [[deliver.dkim]] is missing from the configuration", key)
			}
		}
	}
	return notices
}
