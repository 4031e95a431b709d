package smtpd

import (
	"slices"
	"strings"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/wire"
)

// session implements go-smtp's Session interface for one client. It validates
// MAIL and RCPT commands and builds the envelope.
//
// go-smtp creates the session at the first EHLO or HELO, and calls it from a
// single goroutine.
type session struct {
	srv        *Server
	conn       *wire.Conn
	client     *client
	helo       func() string   // returns the client's EHLO or HELO name
	filter     *milter.Session // mail filters, started at MAIL if there are any; the envelope methods accept nil
	hostLookup *nameLookup     // background reverse DNS lookup of the client
	tx         *transaction    // nil outside a transaction; go-smtp only allows RCPT and DATA inside one
}

// transaction holds the state of one mail transaction, starting at MAIL.
type transaction struct {
	env         mail.Envelope
	chargedTo   mail.Client // whose share of disk space and recipient lookups this uses
	isForwarded bool        // the client used XFORWARD, so it's a mail server that has already accepted the message
	// originalClient is the client that, according to XFORWARD, sent the
	// message to that server.
	originalClient mail.Forwarded
	accepted       map[string]bool
	subaddresses   map[string]int // accepted subaddresses per user; see countSubaddress
	rcptCount      int            // RCPT commands, including rejected ones
	memory         int64          // bytes reserved in Server.recipientBytes, until Reset
}

// isSubmitted reports whether the message originates from one of our own
// clients, meaning one that's allowed to relay. This excludes mail that an
// upstream server is forwarding for others.
func (tx *transaction) isSubmitted() bool { return tx.env.Relay && !tx.isForwarded }

// maxRcptFactor limits a transaction's RCPT commands to this multiple of
// Limits.MaxRecipients. Excess recipients are rejected individually at first,
// but a client that keeps going is disconnected.
const maxRcptFactor = 10

func (s *Server) newSession(c *smtp.Conn) (smtp.Session, error) {
	conn := c.Conn().(*wire.Conn)
	s.stats.increment(&s.stats.Sessions)
	cl := clientOf(conn)
	return &session{srv: s, conn: conn, client: cl, helo: c.Hostname, hostLookup: s.startNameLookup(cl.ip)}, nil
}

// Mail implements smtp.Session.
func (s *session) Mail(from string, opts *smtp.MailOptions) error {
	tx, err := s.beginTransaction(from, opts)
	if err == nil {
		err = s.filterMail(tx)
	}
	if err != nil {
		return smtpError(s.srv.replyFor(wire.StageMail, s.client, err))
	}
	// The client's pointer to the envelope is used to log rejections.
	s.tx, s.client.envelope = tx, &tx.env
	// Count the transaction toward Limits.MessagesPerSession, even if it's
	// never completed.
	s.client.messages++
	return nil
}

// beginTransaction validates a MAIL command and returns the new transaction. A
// rejection is returned as a *mail.Reply.
func (s *session) beginTransaction(from string, opts *smtp.MailOptions) (*transaction, error) {
	if s.tx != nil {
		return nil, reply.Nested.Reply()
	}
	if err := s.srv.checkReady(); err != nil {
		return nil, err
	}
	mayRelay := s.client.mayRelay(s.conn)
	s.srv.identifyApplication(s.client, mayRelay)
	if err := s.srv.checkMaySend(s.client, opts.Size); err != nil {
		return nil, err
	}
	tx := &transaction{accepted: map[string]bool{}, isForwarded: s.conn.IsForwarded, originalClient: s.conn.OriginalClient}
	tx.env.EightBit = opts.Body == smtp.Body8BitMIME
	tx.env.UTF8 = opts.UTF8
	tx.env.Relay = mayRelay
	tx.chargedTo = s.client.chargedClient(tx.env.Relay)
	readMailDSN(&tx.env, opts)
	var err error
	if tx.env.ReversePath, err = s.srv.parseSender(s.client, s.conn, from, opts.UTF8); err != nil {
		return nil, err
	}
	s.rewriteEnvelopeSender(tx)
	return tx, s.client.checkBounceAddress(tx)
}

// chargedClient returns the identity that the client's disk space and recipient
// lookups are counted against, so that the heaviest users can be throttled
// first when those run low. Untrusted clients are grouped by IPv4 /24 or IPv6
// /48.
func (cl *client) chargedClient(mayRelay bool) mail.Client {
	switch {
	case cl.user != nil && !cl.exempt: // a host in Limits.Exempt may be a gateway with one login for many senders
		return mail.Client{Kind: mail.UserClient, Name: strings.ToLower(cl.user.Name)}
	case mayRelay || cl.exempt:
		return mail.Client{Kind: mail.TrustedClient, Name: cl.ip.String()}
	}
	return mail.Client{Kind: mail.UntrustedClient, Name: surroundingNetwork(cl.ip).String()}
}

// checkMaySend returns an error if the client needs to authenticate, its login
// is no longer valid, it has reached a message limit, or its declared message
// size is too large.
func (s *Server) checkMaySend(cl *client, size int64) error {
	if cl.listener.Auth == AuthRequired && cl.user == nil {
		return reply.AuthRequired.Reply()
	}
	// The password may have changed, or the user been removed, since the login.
	if cl.user != nil && cl.user.Recheck != nil {
		if err := cl.user.Recheck(s.ctx); err != nil {
			s.log.Info("login is no longer valid, closing the session", "session", cl.sessionID, "user", cl.user.Name, "error", err)
			return reply.AuthOutdated.Reply()
		}
	}
	if err := s.checkMessageLimits(cl); err != nil {
		return err
	}
	if limit := s.cfg.MaxSize(); limit > 0 && size > limit {
		return reply.TooLarge.Reply(limit)
	}
	return nil
}

// parseSender returns a MAIL command's envelope sender, or "" for the null
// sender. utf8 is set if the command has the SMTPUTF8 parameter. It returns an
// error if the address is invalid or the client isn't allowed to use it.
func (s *Server) parseSender(cl *client, conn *wire.Conn, from string, utf8 bool) (string, error) {
	// go-smtp accepts the SMTPUTF8 parameter even if we didn't offer the extension.
	if utf8 && s.cfg.DisableSMTPUTF8 {
		return "", reply.MailParameterUnknown.Reply()
	}
	if from == "" {
		return "", nil
	}

	addr, ok := parseAddress(conn.Command(), from)
	isUsable := ok && (utf8 || !addr.UTF8())
	switch {
	case !isUsable && conn.IsForwarded:
		// The upstream server has already accepted this message, so rejecting
		// it would lose it. Use the null sender instead, as Dovecot would if it
		// received the message directly.
		return "", nil
	case !ok:
		return "", reply.SenderSyntax.Reply()
	case addr.UTF8() && !utf8:
		return "", reply.UTF8NotRequested.Reply()
	}

	if !s.maySendAs(cl, addr) {
		return "", reply.SenderDenied.Reply()
	}
	return addr.String(), nil
}

// Rcpt implements smtp.Session.
func (s *session) Rcpt(to string, opts *smtp.RcptOptions) error {
	err := s.acceptRecipient(to, opts)
	if err = s.srv.tarpitRecipient(s.conn, s.client, len(s.tx.accepted), err); err != nil {
		return smtpError(s.srv.replyFor(wire.StageRcpt, s.client, err))
	}
	return nil
}

// acceptRecipient validates a RCPT command and adds the recipient to the
// transaction, unless it's a duplicate. A recipient that one check rejects
// still counts toward any memory, rate and subaddress limits that it has
// already passed.
func (s *session) acceptRecipient(to string, opts *smtp.RcptOptions) error {
	tx := s.tx
	limit := s.srv.cfg.Limits.MaxRecipients
	tx.rcptCount++
	switch {
	case tx.rcptCount > maxRcptFactor*limit:
		return reply.FarTooManyRecipients.Reply()
	case len(tx.accepted) >= limit:
		return reply.TooManyRecipients.Reply()
	}

	addr, ok := parseAddress(s.conn.Command(), to)
	switch {
	case !ok:
		return reply.RecipientSyntax.Reply()
	case addr.UTF8() && !tx.env.UTF8:
		return reply.UTF8NotRequested.Reply()
	}
	dsn, err := readRecipientDSN(opts)
	if err != nil {
		return err
	}

	text := addr.String()
	textBytes := 3*len(text) + len(dsn.ORCPT) // go-smtp, tx.accepted and the envelope each store the address
	if s.filter != nil {                      // keeps the command, in case it has to reconnect
		textBytes += recipientOverhead + len(s.conn.Command())
	}
	if err := s.srv.reserveMemory(tx, textBytes); err != nil {
		return err
	}
	if err := s.srv.checkRecipientRate(s.client); err != nil {
		return err
	}

	if a := &s.client.application; !a.MaySendTo(text) {
		return reply.RecipientDenied.Reply(a.Name)
	}
	if err := s.srv.cfg.Directory.Verify(s.srv.ctx, addr, tx.env.Relay, tx.chargedTo); err != nil {
		return err
	}
	if tx.accepted[text] {
		return nil
	}
	if err := s.countSubaddress(addr); err != nil {
		return err
	}
	if err := s.filter.Rcpt(text, esmtpParameters(s.conn.Command())); err != nil {
		return err
	}

	tx.accepted[text] = true
	addRecipient(&tx.env, text, dsn)
	return nil
}

// maxSubaddresses limits the user+detail recipients per user in one transaction.
const maxSubaddresses = 10

// countSubaddress counts a subaddress, such as bob+lists@example.org, toward
// its user's maxSubaddresses. At the limit, it returns a temporary failure, so
// the client sends the rest in another transaction. Otherwise an attacker could
// send one message and have a mailbox store it a thousand times. We can't
// simply merge the subaddresses, because the mailbox server may deliver them to
// different mailboxes or folders.
func (s *session) countSubaddress(addr mail.Address) error {
	user := s.srv.cfg.SubaddressUser(addr)
	switch {
	case user == "": // not a subaddress that could cause an extra copy
		return nil
	case s.tx.subaddresses[user] == maxSubaddresses:
		return reply.TooManyDetails.Reply()
	case s.tx.subaddresses == nil:
		s.tx.subaddresses = map[string]int{}
	}
	s.tx.subaddresses[user]++
	return nil
}

// Reset implements smtp.Session.
func (s *session) Reset() {
	if s.tx != nil {
		s.srv.recipientBytes.Add(-s.tx.memory)
	}
	s.tx, s.client.envelope = nil, nil
	s.client.loggedExcess = false
	// XFORWARD only applies to one transaction.
	s.conn.IsForwarded, s.conn.OriginalClient = false, mail.Forwarded{}
	s.filter.Abort()
}

// Logout implements smtp.Session.
func (s *session) Logout() error {
	s.Reset()
	s.filter.Close()
	return nil
}

// newTrace returns the data for our Received header (RFC 5321 §4.4).
func (s *session) newTrace() mail.Trace {
	used := protocol{
		extended: s.conn.Extended(),
		tls:      s.conn.TLS() != nil,
		auth:     s.client.user != nil,
		utf8:     s.tx.env.UTF8,
	}
	return mail.Trace{
		Helo:      mail.CleanText(s.helo(), maxNameLength),
		Name:      s.hostLookup.peek(),
		Address:   s.client.ipText,
		By:        s.srv.cfg.Hostname,
		Protocol:  used.name(),
		Session:   s.client.sessionID,
		User:      s.client.userName(),
		Client:    s.tx.chargedTo,
		Forwarded: s.tx.originalClient,

		Application: s.client.applicationName(s.tx.isSubmitted()),
	}
}

// userName returns the authenticated username, or else the name in a
// certificate that grants relay access. It returns "" if there's neither.
func (cl *client) userName() string {
	if cl.user == nil {
		return cl.certName
	}
	return cl.user.Name
}

const maxNameLength = 255 // HELO names and usernames are truncated to this many bytes

type protocol struct{ extended, tls, auth, utf8 bool }

// name returns the protocol name for a Received header's "with" clause, such as
// ESMTPSA (RFC 3848, RFC 6531 §4.3).
func (p protocol) name() string {
	name := "SMTP"
	switch {
	case p.utf8:
		name = "UTF8SMTP"
	case p.extended:
		name = "ESMTP"
	}
	if p.tls && (p.utf8 || p.extended) { // there's no registered name for plain HELO over TLS
		name += "S"
	}
	if p.auth {
		name += "A"
	}
	return name
}

// copyEnvelope returns a copy of the envelope that can be modified without
// affecting tx.
func (tx *transaction) copyEnvelope() mail.Envelope {
	env := tx.env
	env.Recipients, env.DSNParams = slices.Clone(env.Recipients), slices.Clone(env.DSNParams)
	return env
}

// parseAddress parses the address in line, a raw MAIL or RCPT command. unquoted
// is the same address as parsed by go-smtp, which we can't use because its
// quotes have been removed. For example, `"a> @b"@c` becomes `a> @b@c`, and
// there's no telling where the local part ends.
//
// It returns false if the address is invalid, or if it doesn't match unquoted,
// since the two parsers then disagree about what the command means. It also
// rejects control characters, which could be used to disguise what an
// administrator sees.
func parseAddress(line, unquoted string) (mail.Address, bool) {
	text, _, ok := wire.SplitCommand(line)
	addr, err := mail.ParseAddress(text)
	if !ok || err != nil || strings.ContainsFunc(text, mail.IsControl) {
		return mail.Address{}, false
	}
	// ParseAddress drops a trailing dot from the domain, but go-smtp keeps it.
	return addr, addr.Local+"@"+addr.Domain == strings.TrimSuffix(unquoted, ".")
}
