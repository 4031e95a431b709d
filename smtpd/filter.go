package smtpd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/emersion/go-smtp"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/wire"
)

// Milters are external mail filters, such as a spam scanner or a DKIM signer. This file
// connects an SMTP session with package milter: it describes the client and the sender to
// the milters, and applies their changes of the envelope before the message is accepted.

// startFilters starts a session with the milters of the listener.
func (s *session) startFilters() *milter.Session {
	cfg := &s.srv.cfg
	info := milter.Client{
		Session:       s.client.session,
		Addr:          netip.AddrPortFrom(s.client.ip, portOf(s.conn.RemoteAddr())),
		Port:          portOf(s.conn.LocalAddr()),
		Hostname:      cfg.Hostname,
		DefaultDomain: cfg.DefaultDomain,
		SpoolDir:      cfg.SpoolDir,
	}
	info.Name, info.NameFailed = s.name.await()
	return milter.Begin(s.srv.ctx, s.client.listener.Milters, info)
}

// filterMail passes an accepted MAIL command to the milters.
func (s *session) filterMail(tx *transaction, opts *smtp.MailOptions) error {
	if len(s.client.listener.Milters) == 0 {
		return nil
	}
	if s.filter == nil {
		s.filter = s.startFilters()
	}
	return s.filter.Mail(milter.Sender{
		Helo:   mail.CleanText(s.helo(), heloMax),
		TLS:    s.conn.TLS(),
		Path:   tx.env.ReversePath,
		Params: esmtpParameters(s.conn.Command()),
		Size:   opts.Size,
		User:   s.client.userName(),
		Method: s.client.method,
		Omit:   omittedFields(tx.isSubmitted()),
	})
}

// parametersMax limits the parameters of a command that are passed to the milters.
const parametersMax = 20

// esmtpParameters returns the parameters after the address of a MAIL or RCPT command.
func esmtpParameters(line string) []string {
	_, parameters, _ := wire.SplitCommand(line)
	list := strings.Fields(parameters)
	return list[:min(len(list), parametersMax)]
}

// changeEnvelope applies the envelope changes that the milters have requested. It returns
// false if no recipient is left.
func (s *session) changeEnvelope(ctx context.Context, env *mail.Envelope, r milter.Result) (bool, error) {
	if r.SenderChanged {
		env.ReversePath = r.Sender
	}
	for _, changes := range r.Recipients {
		if err := s.changeRecipients(ctx, env, changes); err != nil {
			return false, err
		}
	}
	env.UTF8 = env.UTF8 || !mail.IsASCII(env.ReversePath)
	return len(env.Recipients) > 0, nil
}

// changeRecipients applies the changes of one milter. A milter is set up by the administrator, so it
// may add any recipient that one of our own clients could name, such as an archive in another domain.
//
// A milter redirects a message by removing its recipients and adding others. If none of
// the new recipients is acceptable, changeRecipients returns an error, because the message
// would otherwise be lost.
// Apart from that case, a recipient that is refused permanently or exceeds the limit is only logged.
func (s *session) changeRecipients(ctx context.Context, env *mail.Envelope, changes milter.RecipientChanges) error {
	index := func(addr mail.Address) int {
		return slices.IndexFunc(env.Recipients, func(other string) bool {
			return strings.EqualFold(other, addr.String())
		})
	}

	var removed bool  // the milter has removed a recipient
	var added bool    // a recipient that the milter wants to add is in the envelope
	var refused error // why the last new recipient was not added
	for _, addr := range changes.Removed {
		if i := index(addr); i >= 0 {
			removed = true
			env.Recipients = slices.Delete(env.Recipients, i, i+1)
			if len(env.DSNParams) > 0 {
				env.DSNParams = slices.Delete(env.DSNParams, i, i+1)
			}
		}
	}

	for _, addr := range changes.Added {
		if index(addr) >= 0 {
			added = true
			continue
		}
		if err := s.checkAddedRecipient(ctx, env, addr); err != nil {
			if !mail.IsPermanent(err) && !errors.Is(err, errTooManyRecipients) {
				return err // the client will try again, and the recipient may be acceptable then
			}
			s.srv.log.Warn("cannot add recipient requested by milter",
				"milter", changes.Filter, "session", s.client.session, "message", s.filter.ID(),
				"recipient", addr.String(), "reason", err.Error())
			refused = err
			continue
		}

		addRecipient(env, addr.String(), mail.DSNParams{})
		env.Relay = true // the recipients of the client were verified with the rights of the client
		added = true
	}

	if removed && refused != nil && !added {
		return fmt.Errorf("milter %s replaced the recipients, but none of the new ones was accepted: %v",
			changes.Filter, refused)
	}
	return nil
}

var errTooManyRecipients = errors.New("the message already has the maximum number of recipients")

// checkAddedRecipient returns an error if mail for the recipient is not accepted.
func (s *session) checkAddedRecipient(ctx context.Context, env *mail.Envelope, addr mail.Address) error {
	switch {
	case len(env.Recipients) >= s.srv.cfg.Limits.Recipients:
		return errTooManyRecipients
	case addr.UTF8() && !env.UTF8:
		return reply.UTF8NotRequested.Reply()
	}
	return s.srv.cfg.Directory.Verify(ctx, addr, true, s.tx.charged)
}

// discardMessage counts and logs a message that is not stored because of a milter. It
// returns a positive reply, because the client must not notice.
func (s *session) discardMessage(env mail.Envelope, fields mail.Fields, by string, size int64) *mail.Reply {
	s.srv.stats.increment(&s.srv.stats.Discarded)
	s.srv.log.Info("discarded", "milter", by, "session", s.client.session,
		"message", s.filter.ID(), "message_id", fields.MessageID,
		"sender", env.ReversePath, "recipients", strings.Join(env.Recipients, " "),
		"size", size, "remote", s.client.address)
	return reply.Discarded.Reply(s.filter.ID())
}
