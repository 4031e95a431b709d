package member

import (
	"slices"
	"strings"

	"mailraft/deliver"
	"mailraft/deliver/callout"
	"mailraft/deliver/inventory"
	"mailraft/deliver/maildir"
	"mailraft/deliver/remote"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/datadir"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"
)

// openMail starts delivery and the SMTP server. Clients receive 421 until the member can
// accept mail.
func (m *Member) openMail() error {
	out := m.newTransport()
	m.newVerifier(out)
	m.transports = map[string]deliver.Transport{
		maildir.Scheme: &maildir.Transport{Host: m.cfg.Hostname, Create: m.mayCreateCopy},
	}
	m.inventories = &inventory.Reader{Login: m.cfg.Deliver.MasterLogin}
	m.work.Go(m.probeIMAP)
	verified := callout.Transport{Prober: out, Verifier: m.verifier}
	for _, scheme := range remote.Schemes {
		m.transports[scheme] = inventory.Transport{Prober: verified, Reader: m.inventories, Now: m.now}
	}
	m.onClose(out.Close)
	crashed, err := datadir.OpenCrashReport(m.cfg.Dir)
	if err != nil {
		return err
	}
	if crashed != "" {
		m.log.Error("the last process crashed, please report this as a bug", "report", crashed)
	}
	m.inFlight, err = datadir.OpenInFlight(m.cfg.Dir, crashed != "", func(err error) { m.log.Warn("cannot record deliveries in flight", "error", err) })
	if err != nil {
		return err
	}
	m.onClose(func() { m.logCloseError("file of deliveries in flight", m.inFlight.Close()) })
	m.Deliver(m.transports, m.node.Lease())

	if err := m.openMilters(); err != nil {
		return err
	}
	log := m.log.Named("smtp")
	m.users = m.cfg.SMTP.OpenUsers(log)
	m.smtp = smtpd.New(smtpd.Config{Users: m.users, Hostname: m.cfg.Hostname, DefaultDomain: m.cfg.SMTP.DefaultDomain, ASCII: m.cfg.SMTP.ASCII(), Queue: m.queue, Directory: recipients{m.queue, m.verifier}, Gate: m.queue,
		SizeMax: func() int64 { return m.fsm.Settings().Params.MessageSizeMax },
		Limits:  m.cfg.SMTP.Limits.Bounds(), Own: m.isMember, Rejected: m.recordRejection, Logger: log})
	m.onClose(func() { m.logCloseError("SMTP", m.smtp.Close()) })
	m.ports = &ingress.Ports{Certificates: &ingress.Certificates{Log: log}, Users: m.users, Filters: m.milters, Serve: m.serveSMTP}
	m.ports.Use(&m.cfg.SMTP)
	return nil
}

// isMember reports whether a host name is that of a member of the boundary.
func (m *Engine) isMember(host string) bool {
	return slices.ContainsFunc(m.fsm.Settings().Members, func(o tables.Member) bool { return o.Host != "" && strings.EqualFold(o.Host, host) })
}

// now returns the state machine time that this member has applied.
func (m *Engine) now() mail.Time {
	_, now := m.fsm.Applied()
	return now
}

// mayCreateCopy reports whether the directory of a Maildir copy may be created. This
// is allowed only until the copy was healthy for the first time. If the directory is
// missing after that, its disk is probably not mounted, and mail must not be
// delivered to an empty directory in its place.
func (m *Engine) mayCreateCopy(path string) bool {
	v := m.fsm.View()
	defer v.Close()
	for d := range v.Databases() {
		for _, c := range d.Copies {
			if c.Addr != maildir.Scheme+":"+path {
				continue
			}
			return !slices.ContainsFunc(v.Health(d.Name), func(r tables.CopyRecord) bool { return r.Copy == c.Name && r.LastHealthy != 0 })
		}
	}
	return false
}
