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

// session decides which senders and recipients this server accepts from one client, and
// collects them in the envelope. receive.go then stores the message in the queue. go-smtp
// creates the session at the first EHLO or HELO, and calls it from a single goroutine.
type session struct {
	srv    *Server
	conn   *wire.Conn
	client *client
	helo   func() string   // returns the name that the client gave in EHLO or HELO
	filter *milter.Session // nil before the first MAIL, and if the listener has no milters (external mail filters)
	name   *nameLookup     // of the client
	tx     *transaction    // nil outside a transaction
}

// transaction has the data of the MAIL and RCPT commands.
type transaction struct {
	env         mail.Envelope
	charged     mail.Client // for the disk space and the questions that the transaction needs
	isForwarded bool        // see wire.Conn
	forwarded   mail.Forwarded
	accepted    map[string]bool // recipients
	details     map[string]int  // number of accepted details for each user, see countDetail
	rcptCount   int             // RCPT commands, including rejected ones
	memory      int64           // bytes that its recipients add to Server.recipientBytes
}

// isSubmitted reports whether the mail comes from one of our own clients, which are those that may relay, and not from a
// server in front of us that passes on the mail of others.
func (tx *transaction) isSubmitted() bool { return tx.env.Relay && !tx.isForwarded }

// rcptFactorMax limits the RCPT commands of a transaction, as a multiple of the recipient
// limit. Recipients above that limit are rejected one by one. A client that still does
// not stop is disconnected.
const rcptFactorMax = 10

func (s *Server) newSession(c *smtp.Conn) (smtp.Session, error) {
	conn := c.Conn().(*wire.Conn)
	s.stats.increment(&s.stats.Sessions)
	cl := clientOf(conn)
	return &session{srv: s, conn: conn, client: cl, helo: c.Hostname, name: s.lookUpName(cl.ip)}, nil
}

// Mail implements smtp.Session.
func (s *session) Mail(from string, opts *smtp.MailOptions) error {
	tx, err := s.beginTransaction(from, opts)
	if err == nil {
		err = s.filterMail(tx, opts)
	}
	if err != nil {
		return smtpError(s.srv.replyFor(wire.StageMail, s.client, err))
	}
	s.tx, s.client.envelope = tx, &tx.env
	s.client.messages++
	return nil
}

// beginTransaction checks a MAIL command. It returns a *mail.Reply as the error if the
// command is rejected.
func (s *session) beginTransaction(from string, opts *smtp.MailOptions) (*transaction, error) {
	if s.tx != nil {
		return nil, reply.Nested.Reply()
	}
	if err := s.srv.checkReady(); err != nil {
		return nil, err
	}
	if err := s.srv.checkMaySend(s.client, opts.Size); err != nil {
		return nil, err
	}
	tx := &transaction{accepted: map[string]bool{}, isForwarded: s.conn.IsForwarded, forwarded: s.conn.Forwarded}
	tx.env.EightBit = opts.Body == smtp.Body8BitMIME
	tx.env.UTF8 = opts.UTF8
	tx.env.Relay = s.client.mayRelay(s.conn)
	tx.charged = s.client.findCharged(tx.env.Relay)
	readMailDSN(&tx.env, opts)
	var err error
	tx.env.ReversePath, err = s.srv.parseSender(s.client, s.conn, from, opts.UTF8)
	return tx, err
}

// findCharged returns the party that is charged for what the client uses.
func (cl *client) findCharged(mayRelay bool) mail.Client {
	switch {
	case cl.user != nil && !cl.exempt: // an exempt host may be a gateway that logs in to bring the mail of many senders
		return mail.Client{Kind: mail.UserClient, Name: strings.ToLower(cl.user.Name)}
	case mayRelay || cl.exempt:
		return mail.Client{Kind: mail.ListedClient, Name: cl.ip.String()}
	}
	return mail.Client{Kind: mail.StrangerClient, Name: customerNetwork(cl.ip).String()}
}

// checkMaySend returns an error if the client must authenticate first or again, has reached a
// limit, or announces a message that is too large.
func (s *Server) checkMaySend(cl *client, size int64) error {
	if cl.listener.Auth == AuthRequired && cl.user == nil {
		return reply.AuthRequired.Reply()
	}
	if cl.user != nil && cl.user.Recheck != nil {
		if err := cl.user.Recheck(s.ctx); err != nil {
			s.log.Info("login is no longer valid, closing the session", "session", cl.session, "user", cl.user.Name, "error", err)
			return reply.AuthOutdated.Reply()
		}
	}
	if err := s.checkMessageLimits(cl); err != nil {
		return err
	}
	if limit := s.cfg.SizeMax(); limit > 0 && size > limit {
		return reply.TooLarge.Reply(limit)
	}
	return nil
}

// parseSender returns the reverse-path of a MAIL command. It returns an error if the
// address is invalid, or if the user may not use it.
func (s *Server) parseSender(cl *client, conn *wire.Conn, from string, utf8 bool) (string, error) {
	if utf8 && s.cfg.ASCII {
		return "", reply.MailParameterUnknown.Reply()
	}
	if from == "" {
		return "", nil
	}

	addr, ok := parseAddress(conn.Command(), from)
	isUsable := ok && (utf8 || !addr.UTF8())
	switch {
	case !isUsable && conn.IsForwarded:
		// The server in front has accepted this message already, so a refusal would lose it. Dovecot, which got such mail
		// before, also takes a broken sender for the null sender.
		return "", nil
	case !ok:
		return "", reply.SenderSyntax.Reply()
	case addr.UTF8() && !utf8:
		return "", reply.UTF8NotRequested.Reply()
	}

	path := addr.String()
	isRestricted := cl.user != nil && cl.listener.SenderCheck
	if isRestricted && !maySendAs(cl.user, path, s.cfg.DefaultDomain) && !s.isOwnAddress(cl.user, addr) {
		return "", reply.SenderDenied.Reply()
	}
	return path, nil
}

// Rcpt implements smtp.Session.
func (s *session) Rcpt(to string, opts *smtp.RcptOptions) error {
	err := s.acceptRecipient(to, opts)
	if err = s.srv.slowUnknown(s.conn, s.client, len(s.tx.accepted), err); err != nil {
		return smtpError(s.srv.replyFor(wire.StageRcpt, s.client, err))
	}
	return nil
}

// acceptRecipient checks a RCPT command, and adds the recipient to the transaction.
func (s *session) acceptRecipient(to string, opts *smtp.RcptOptions) error {
	tx := s.tx
	limit := s.srv.cfg.Limits.Recipients
	tx.rcptCount++
	switch {
	case tx.rcptCount > rcptFactorMax*limit:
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
	textBytes := 3*len(text) + len(dsn.Original) // go-smtp, tx.accepted and the envelope each keep the address
	if err := s.srv.reserveMemory(tx, textBytes); err != nil {
		return err
	}
	if err := s.srv.checkRecipientRate(s.client); err != nil {
		return err
	}

	if err := s.srv.cfg.Directory.Verify(s.srv.ctx, addr, tx.env.Relay, tx.charged); err != nil {
		return err
	}
	if tx.accepted[text] { // the client has named the recipient twice
		return nil
	}
	if err := s.countDetail(addr); err != nil {
		return err
	}
	if err := s.filter.Rcpt(text, esmtpParameters(s.conn.Command())); err != nil {
		return err
	}

	tx.accepted[text] = true
	addRecipient(&tx.env, text, dsn)
	return nil
}

// detailsMax limits the recipients user+detail of one user in a transaction.
const detailsMax = 10

// countDetail defers a recipient if its user has too many details in this transaction. Otherwise a stranger could send
// a message once, and make a mailbox store it a thousand times. Details are never merged instead, because a
// server may take them for different mailboxes or folders.
func (s *session) countDetail(addr mail.Address) error {
	user := s.srv.cfg.UserOfDetail(addr)
	switch {
	case user == "":
		return nil
	case s.tx.details[user] == detailsMax:
		return reply.TooManyDetails.Reply()
	case s.tx.details == nil:
		s.tx.details = map[string]int{}
	}
	s.tx.details[user]++
	return nil
}

// Reset implements smtp.Session.
func (s *session) Reset() {
	if s.tx != nil {
		s.srv.recipientBytes.Add(-s.tx.memory)
	}
	s.tx, s.client.envelope = nil, nil
	s.conn.IsForwarded, s.conn.Forwarded = false, mail.Forwarded{}
	s.filter.Abort()
}

// Logout implements smtp.Session.
func (s *session) Logout() error {
	s.Reset()
	s.filter.Close()
	return nil
}

// newTrace returns the values of the Received field (RFC 5321 §4.4).
func (s *session) newTrace() mail.Trace {
	used := protocol{
		extended: s.conn.Extended(),
		tls:      s.conn.TLS() != nil,
		auth:     s.client.user != nil,
		utf8:     s.tx.env.UTF8,
	}
	return mail.Trace{
		Helo:      mail.CleanText(s.helo(), heloMax),
		Name:      s.name.peek(),
		Address:   s.client.address,
		By:        s.srv.cfg.Hostname,
		Protocol:  used.name(),
		Session:   s.client.session,
		User:      s.client.userName(),
		Client:    s.tx.charged,
		Forwarded: s.tx.forwarded,
	}
}

// userName returns the authenticated user, or the name in the certificate that allows the
// client to relay. It is empty if there is neither.
func (cl *client) userName() string {
	if cl.user == nil {
		return cl.certificate
	}
	return cl.user.Name
}

const heloMax = 255 // bytes that are kept of a HELO name or a user name

// protocol has the features of SMTP with which a message was received.
type protocol struct{ extended, tls, auth, utf8 bool }

// name returns the word for the "with" clause of a Received field (RFC 3848, RFC 6531 §4.3).
func (p protocol) name() string {
	name := "SMTP"
	switch {
	case p.utf8:
		name = "UTF8SMTP"
	case p.extended:
		name = "ESMTP"
	}
	if p.tls && (p.utf8 || p.extended) { // HELO over TLS has no name of its own
		name += "S"
	}
	if p.auth {
		name += "A"
	}
	return name
}

// copyEnvelope returns an envelope whose recipients can be changed without changing the
// transaction.
func (tx *transaction) copyEnvelope() mail.Envelope {
	env := tx.env
	env.Recipients, env.DSNParams = slices.Clone(env.Recipients), slices.Clone(env.DSNParams)
	return env
}

// parseAddress returns the address in a MAIL or RCPT command. It does not use the address
// from go-smtp (given), because that has lost its quotes: in `a> @b@c`, the local part
// cannot be told from the domain. If the two addresses differ, the command is ambiguous,
// and parseAddress returns false. It also refuses control characters, which could change
// what an administrator sees.
func parseAddress(line, given string) (mail.Address, bool) {
	text, _, ok := wire.SplitCommand(line)
	addr, err := mail.ParseAddress(text)
	if !ok || err != nil || strings.ContainsFunc(text, mail.IsControl) {
		return mail.Address{}, false
	}
	return addr, addr.Local+"@"+addr.Domain == strings.TrimSuffix(given, ".")
}
