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

// This file sets up incoming and outgoing mail: the SMTP server and its mail
// filters (milters), and the transports that deliver to mailbox servers and
// other MTAs.

// openMail starts delivery and creates the SMTP server. Clients get a 421 reply
// until the member is ready to accept mail.
//
// A witness (a member that's only there to vote) has the same components, but
// doesn't listen for SMTP or deliver queued mail. It only uses the transports
// to send alerts.
func (m *Member) openMail() error {
	out := m.newTransport()
	m.startVerifier(out)
	mayCreate := func(path string) bool { return copies.MayCreateMaildir(m.fsm, path) }
	m.transports = map[string]deliver.Transport{
		maildir.Scheme: &maildir.Transport{Host: m.cfg.Hostname, Create: mayCreate},
	}
	reader := &inventory.Reader{Login: m.cfg.Deliver.MasterLogin}
	m.inventories = &copies.Inventories{State: m.fsm, Reader: reader}
	// Wrap the network transport in two layers. The outer one (inventory)
	// avoids duplicates by checking over IMAP whether the mailbox already has a
	// message that's being redelivered. The inner one (callout) double-checks
	// "unknown recipient" rejections, which a server with a broken user
	// database gives for everyone.
	verified := callout.Transport{ProbingTransport: out, Verifier: m.verifier}
	for _, scheme := range remote.Schemes {
		m.transports[scheme] = inventory.Transport{ProbingTransport: verified, Reader: reader, Now: m.now}
	}
	m.onClose(out.Close)
	// Record in-flight deliveries on disk, so that if a message crashes the
	// process, the next process knows which messages to suspect. crashReport is
	// the path of the previous process's crash output, or "" if it didn't
	// crash.
	crashReport, err := datadir.OpenCrashReport(m.cfg.Dir)
	if err != nil {
		return err
	}
	if crashReport != "" {
		m.log.Error("previous process crashed; please report this as a bug", "report", crashReport)
	}
	m.inFlight, err = datadir.OpenInFlight(m.cfg.Dir, crashReport != "", func(err error) {
		m.log.Warn("cannot record in-flight deliveries", "error", err)
	})
	if err != nil {
		return err
	}
	m.closeOnStop("in-flight deliveries file", m.inFlight)
	m.Deliver(m.transports, m.node.Lease())

	log := m.log.Named("smtp")
	settings := &m.cfg.SMTP
	if m.id.Witness {
		settings = new(ingress.Config) // no listeners, filters or users
	} else {
		m.run(m.inventories.ProbeIMAP)
	}
	if err := m.openMilters(settings); err != nil {
		return err
	}
	m.users = settings.OpenUsers(log)
	m.smtp = smtpd.New(smtpd.Config{
		Users:          m.users,
		Hostname:       m.cfg.Hostname,
		DefaultDomain:  m.cfg.SMTP.DefaultDomain,
		ASCII:          m.cfg.SMTP.ASCIIOnly(),
		Queue:          m.queue,
		Directory:      queue.Directory{Queue: m.queue, Verifier: m.verifier},
		IsOwnAddress:   m.queue.IsOwnAddress,
		SubaddressUser: m.queue.SubaddressUser,
		Gate:           m.queue,
		MaxSize:        func() int64 { return m.fsm.Settings().Params.MessageSizeMax },
		Limits:         m.cfg.SMTP.Limits.Parsed(),
		Resolver:       net.DefaultResolver,
		SpoolDir:       m.cfg.Dir,
		IsMember:       m.isMemberHost,
		Rejected:       m.recordRejection,
		Logger:         log,
	})
	m.closeOnStop("SMTP", m.smtp)
	m.smtpPorts = &ingress.Ports{
		Certificates: &ingress.Certificates{Log: log},
		Users:        m.users,
		Filters:      m.milters,
		Serve:        m.serveSMTP,
	}
	m.smtpPorts.Add(settings)
	return nil
}

// isMemberHost reports whether host is the hostname of a cluster member.
// Witnesses are excluded, because their hosts may run an unrelated mail server.
func (e *Engine) isMemberHost(host string) bool {
	return slices.ContainsFunc(e.fsm.Settings().Members, func(o tables.Member) bool {
		return !o.Witness && o.Host != "" && strings.EqualFold(o.Host, host)
	})
}

// now returns the cluster time, which the state machine keeps, as of the last
// log entry this member applied.
func (e *Engine) now() mail.Time {
	_, now := e.fsm.Applied()
	return now
}

// startVerifier starts the recipient verifier. It checks that an address exists
// with a callout: a MAIL and RCPT without a message, sent through out.
func (m *Member) startVerifier(out *remote.Transport) {
	m.verifier = callout.New(m.ctx, callout.Config{
		SendRcpt: out.VerifyRecipient,
		Lookup:   m.queue.LookupRecipient,
		Controls: m.queue.FindOtherRecipients,
		Share:    m.queue.ShareVerifications,
		Go:       m.work.Go,
		Logger:   m.log.Named("recipients"),
	})
	m.work.Go(m.verifier.Run)
}

// newTransport returns the SMTP and LMTP transport. It also sets m.resolver.
func (m *Member) newTransport() *remote.Transport {
	c := m.cfg.Deliver
	own := &mx.OwnHosts{IsOwnName: m.isOwnName}
	m.resolver = &mx.Resolver{Servers: c.Resolvers, File: "/etc/resolv.conf", IsSelf: own.Contains}
	return &remote.Transport{
		Host:         cmp.Or(c.Hello, m.cfg.Hostname),
		Source:       c.Sources,
		MaxMessages:  c.MaxMessages,
		MaxHostConns: c.MaxConnectionsPerHost,
		MX:           m.resolver,
		LookupIP:     net.DefaultResolver.LookupNetIP,
		Hop:          m.queue.NextHop,
		Credential:   c.Login,
	}
}

// isOwnName reports whether host refers to this member or any other non-witness member.
func (m *Member) isOwnName(host string) bool {
	return strings.EqualFold(host, m.cfg.Hostname) || strings.EqualFold(host, m.cfg.Deliver.Hello) || m.isMemberHost(host)
}

// openMilters creates the configured milters and starts their health checks.
func (m *Member) openMilters(settings *ingress.Config) (err error) {
	m.milters, err = settings.Filters(m.log)
	for _, f := range m.milters {
		m.run(f.RunProbes)
	}
	return err
}
