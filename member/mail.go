package member

import (
	"cmp"
	"net"
	"slices"
	"strings"

	"mailraft/deliver"
	"mailraft/deliver/callout"
	"mailraft/deliver/inventory"
	"mailraft/deliver/maildir"
	"mailraft/deliver/mx"
	"mailraft/deliver/remote"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
	"mailraft/member/copies"
	"mailraft/member/datadir"
	"mailraft/member/queue"
	"mailraft/smtpd"
	"mailraft/smtpd/ingress"
)

// This file connects the ways in and out for mail: the SMTP server with its mail filters (milters), and
// the transports that deliver to mailbox servers and to other mail servers.

// openMail starts delivery and the SMTP server. Clients receive 421 until the member can
// accept mail. A witness gets the same parts, but no port, and no mail to deliver. It uses
// the transports only for alerts.
func (m *Member) openMail() error {
	out := m.newTransport()
	m.newVerifier(out)
	mayCreate := func(path string) bool { return copies.MayCreateMaildir(m.fsm, path) }
	m.transports = map[string]deliver.Transport{
		maildir.Scheme: &maildir.Transport{Host: m.cfg.Hostname, Create: mayCreate},
	}
	reader := &inventory.Reader{Login: m.cfg.Deliver.MasterLogin}
	m.inventories = &copies.Inventories{State: m.fsm, Reader: reader}
	// Deliveries to other servers pass two layers before out sends them. The outer one asks by IMAP whether the
	// mailbox already has a message that is sent again. The inner one judges whether a refusal of a recipient can be
	// believed.
	verified := callout.Transport{Prober: out, Verifier: m.verifier}
	for _, scheme := range remote.Schemes {
		m.transports[scheme] = inventory.Transport{Prober: verified, Reader: reader, Now: m.now}
	}
	m.onClose(out.Close)
	// A message may have caused a crash. So the messages that are being delivered ("in flight") are noted in a file.
	crashed, err := datadir.OpenCrashReport(m.cfg.Dir)
	if err != nil {
		return err
	}
	if crashed != "" {
		m.log.Error("previous process crashed; please report this as a bug", "report", crashed)
	}
	m.inFlight, err = datadir.OpenInFlight(m.cfg.Dir, crashed != "", func(err error) {
		m.log.Warn("cannot record in-flight deliveries", "error", err)
	})
	if err != nil {
		return err
	}
	m.closeLater("in-flight deliveries file", m.inFlight)
	m.Deliver(m.transports, m.node.Lease())

	log := m.log.Named("smtp")
	settings := &m.cfg.SMTP
	if m.id.Witness {
		settings = new(ingress.Config) // without listeners, filters and users
	} else {
		m.run(m.inventories.ProbeIMAP)
	}
	if err := m.openMilters(settings); err != nil {
		return err
	}
	m.users = settings.OpenUsers(log)
	m.smtp = smtpd.New(smtpd.Config{
		Users:         m.users,
		Hostname:      m.cfg.Hostname,
		DefaultDomain: m.cfg.SMTP.DefaultDomain,
		ASCII:         m.cfg.SMTP.ASCII(),
		Queue:         m.queue,
		Directory:     queue.Directory{Queue: m.queue, Verifier: m.verifier},
		IsOwnAddress:  m.queue.IsOwnAddress,
		UserOfDetail:  m.queue.FindUserOfDetail,
		Gate:          m.queue,
		SizeMax:       func() int64 { return m.fsm.Settings().Params.MessageSizeMax },
		Limits:        m.cfg.SMTP.Limits.Bounds(),
		Resolver:      net.DefaultResolver,
		SpoolDir:      m.cfg.Dir,
		Own:           m.isMember,
		Rejected:      m.recordRejection,
		Logger:        log,
	})
	m.closeLater("SMTP", m.smtp)
	m.ports = &ingress.Ports{
		Certificates: &ingress.Certificates{Log: log},
		Users:        m.users,
		Filters:      m.milters,
		Serve:        m.serveSMTP,
	}
	m.ports.Use(settings)
	return nil
}

// isMember reports whether a host name is that of a member of the boundary. A witness does not count, because
// its host may run another mail server.
func (e *Engine) isMember(host string) bool {
	return slices.ContainsFunc(e.fsm.Settings().Members, func(o tables.Member) bool {
		return !o.Witness && o.Host != "" && strings.EqualFold(o.Host, host)
	})
}

// now returns the state machine time that this member has applied.
func (e *Engine) now() mail.Time {
	_, now := e.fsm.Applied()
	return now
}

// newVerifier starts to verify recipients with the connections of a transport.
func (m *Member) newVerifier(out *remote.Transport) {
	m.verifier = callout.New(m.ctx, callout.Config{
		Ask:    out.Ask,
		Find:   m.queue.FindRecipient,
		Others: m.queue.FindOtherRecipients,
		Share:  m.queue.ShareAnswers,
		Go:     m.work.Go,
		Logger: m.log.Named("recipients"),
	})
	m.work.Go(m.verifier.Run)
}

// newTransport returns the transport for SMTP and LMTP.
func (m *Member) newTransport() *remote.Transport {
	c := m.cfg.Deliver
	own := &mx.OwnHosts{IsOwnName: m.isOwnName}
	m.resolver = &mx.Resolver{Servers: c.Resolvers, File: "/etc/resolv.conf", Self: own.Contains}
	return &remote.Transport{
		Host:        cmp.Or(c.Hello, m.cfg.Hostname),
		Source:      c.Sources,
		MessagesMax: c.MessagesMax,
		HostMax:     c.ConnectionsHost,
		MX:          m.resolver,
		LookUp:      net.DefaultResolver.LookupNetIP,
		Hop:         m.queue.NextHop,
		Credential:  c.Login,
	}
}

// isOwnName reports whether a host name belongs to this member or another member of the boundary.
func (m *Member) isOwnName(host string) bool {
	return strings.EqualFold(host, m.cfg.Hostname) || strings.EqualFold(host, m.cfg.Deliver.Hello) || m.isMember(host)
}

// openMilters creates the milters, and starts to probe them.
func (m *Member) openMilters(settings *ingress.Config) (err error) {
	m.milters, err = settings.Filters(m.log)
	for _, f := range m.milters {
		m.run(f.KeepProbing)
	}
	return err
}
