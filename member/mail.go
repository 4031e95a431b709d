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
	"mailraft/deliver/webhook"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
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

// openMail starts delivery and creates the SMTP server. It only registers the
// SMTP ports, which openPorts opens later. Clients get a 421 reply until the
// server's Gate, m.queue, is ready to accept mail.
//
// A witness has the same components, but no SMTP ports. It only uses the
// transports to send alerts.
func (m *Member) openMail() error {
	out := m.newTransport()
	m.outgoing, m.queue.Logins = out, out
	m.startVerifier(out)
	// A Maildir may only be created if its database copy has never passed a
	// health check. If it goes missing after that, its disk probably isn't
	// mounted.
	mayCreate := func(path string) bool { return copies.MayCreateMaildir(m.fsm, path) }
	webhooks := webhook.NewTransport(m.cfg.Deliver.Endpoint)
	m.onClose(webhooks.Close)
	m.transports = map[string]deliver.Transport{
		directory.Webhook: webhooks,
		directory.Maildir: &maildir.Transport{Host: m.cfg.Hostname, Create: mayCreate},
	}
	reader := &inventory.Reader{Login: m.cfg.Deliver.MasterLogin, BaseAddress: m.queue.BaseAddress}
	m.mailboxInventories = &copies.Inventories{State: m.fsm, Reader: reader}
	// Wrap the network transport in two layers. The outer one avoids duplicates by
	// taking an inventory. The inner one (callout) double-checks "unknown
	// recipient" rejections, which a server with a broken user database gives for
	// everyone.
	verified := callout.Transport{ProbingTransport: out, Verifier: m.recipientVerifier}
	for _, scheme := range remote.Schemes {
		m.transports[scheme] = inventory.Transport{ProbingTransport: verified, Reader: reader, Now: m.now}
	}
	m.onClose(out.Close)
	// Record in-flight deliveries on disk, so that if a message crashes the
	// process, the next process knows which messages to suspect.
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
	// Start delivering and monitoring the mailbox servers in the background.
	m.Deliver(m.transports, m.node.Lease(), m.greeter.HasUnreportedRevert)

	log := m.log.Named("smtp")
	settings := &m.cfg.SMTP
	if m.id.Witness {
		settings = new(ingress.Config) // no listeners, filters or SMTP AUTH users
	} else {
		// Test the IMAP logins periodically, so that a wrong password shows up
		// before a failover needs an inventory.
		m.spawn(m.mailboxInventories.ProbeIMAP)
	}
	if err := m.openMilters(settings); err != nil {
		return err
	}
	m.users = settings.OpenUsers(log)
	isOwnAddress := func(user, sender mail.Address) bool {
		return m.queue.IsOwnAddress(user, sender, settings.Auth.SenderAliases...)
	}
	m.smtp = smtpd.New(smtpd.Config{
		Users:           m.users,
		Hostname:        m.cfg.Hostname,
		DefaultDomain:   m.cfg.SMTP.DefaultDomain,
		DisableSMTPUTF8: m.cfg.SMTP.ASCIIOnly(),
		Queue:           m.queue,
		Directory:       queue.Directory{Queue: m.queue, Verifier: m.recipientVerifier},
		IsOwnAddress:    isOwnAddress,
		IsOurDomain:     m.queue.IsOurDomain,
		Applications:    m.queue.Applications,
		SubaddressUser:  m.queue.SubaddressUser,
		Gate:            m.queue,
		RefusesSessions: m.queue.RefusesSessions,
		MaxSize:         func() int64 { return m.fsm.Settings().Params.MessageSizeMax },
		Limits:          m.cfg.SMTP.Limits.Parsed(),
		Resolver:        net.DefaultResolver,
		SpoolDir:        m.cfg.Dir,
		IsMember:        m.isMemberHost,
		Rejected:        m.recordRejection,
		Logger:          log,
	})
	m.closeOnStop("SMTP", m.smtp)
	m.work.Go(func() { m.queue.RunLinger(func() int { return m.smtp.Counts().Open }) })
	m.smtpPorts = &ingress.Ports{
		Certificates: &ingress.Certificates{Log: log},
		Users:        m.users,
		Filters:      m.milters,
		Serve:        m.serveSMTP,
	}
	m.smtpPorts.Add(settings)
	return nil
}

// isMemberHost reports whether host is the hostname of a cluster member. The
// SMTP server uses it to detect mail loops in Received headers. Witnesses are
// excluded, because their hosts may run an unrelated mail server.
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

// startVerifier starts the recipient verifier. Its callouts are sent through
// out. It only trusts a rejection if the server accepts another recipient: a
// known one (ControlRecipients), or postmaster if there are none.
func (m *Member) startVerifier(out *remote.Transport) {
	m.recipientVerifier = callout.New(m.ctx, callout.Config{
		SendRcpt:          out.VerifyRecipient,
		Lookup:            m.queue.LookupRecipient,
		ControlRecipients: m.queue.FindOtherRecipients,
		RecentRecipients:  m.queue.RecentRecipients,
		Share:             m.queue.ShareVerifications,
		Go:                m.work.Go,
		Logger:            m.log.Named("recipients"),
	})
	m.work.Go(m.recipientVerifier.Run)
}

// newTransport returns the SMTP and LMTP transport. It also sets m.resolver.
func (m *Member) newTransport() *remote.Transport {
	c := m.cfg.Deliver
	own := &mx.OwnHosts{IsOwnName: m.isOwnName}
	m.resolver = &mx.Resolver{Servers: c.Resolvers, File: "/etc/resolv.conf", IsSelf: own.Contains}
	return &remote.Transport{
		Host:         cmp.Or(c.HELOName, m.cfg.Hostname),
		Source:       c.Sources,
		MaxMessages:  c.MaxMessages,
		MaxHostConns: c.MaxConnectionsPerHost,
		MX:           m.resolver,
		LookupIP:     net.DefaultResolver.LookupNetIP,
		Hop:          m.queue.NextHop,
		Credential:   c.Login,
		SigningKey:   c.SigningKey,
	}
}

// isOwnName reports whether host refers to this member or any other non-witness
// member. Sending mail to an MX host with such a name would cause a loop.
func (m *Member) isOwnName(host string) bool {
	return strings.EqualFold(host, m.cfg.Hostname) || strings.EqualFold(host, m.cfg.Deliver.HELOName) || m.isMemberHost(host)
}

// openMilters sets m.milters and starts their health checks. On error,
// m.milters is empty.
func (m *Member) openMilters(settings *ingress.Config) (err error) {
	m.milters, err = settings.Filters(m.log)
	for _, f := range m.milters {
		m.spawn(f.RunProbes)
	}
	return err
}
