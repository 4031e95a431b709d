package smtpd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
	"mailraft/smtpd/milter"
	"mailraft/smtpd/wire"
)

// This file connects SMTP sessions to milters, which are external mail filters
// such as spam scanners and DKIM signers. It describes the client and sender to
// them, and applies their envelope changes before the message is accepted.
// Package milter implements the protocol.

// startFilters starts a session with the listener's milters. They need the
// client's hostname, so it waits for the reverse DNS lookup to finish.
func (s *session) startFilters() *milter.Session {
	cfg := &s.srv.cfg
	info := milter.Client{
		Session:       s.client.sessionID,
		Addr:          netip.AddrPortFrom(s.client.ip, portOf(s.conn.RemoteAddr())),
		Port:          portOf(s.conn.LocalAddr()),
		Hostname:      cfg.Hostname,
		DefaultDomain: cfg.DefaultDomain,
		SpoolDir:      cfg.SpoolDir,
	}
	info.Name, info.NameLookupFailed = s.hostLookup.await()
	return milter.NewSession(s.srv.ctx, s.client.listener.Milters, info)
}

// filterMail passes a MAIL command to the milters after it has passed our own
// checks. The first call starts the milter session.
func (s *session) filterMail(tx *transaction) error {
	if len(s.client.listener.Milters) == 0 {
		return nil
	}
	if s.filter == nil {
		s.filter = s.startFilters()
	}
	// Omit lists the header fields that we strip from the message, such as Bcc
	// in mail from our own users.
	return s.filter.Mail(milter.Sender{
		Helo:          mail.CleanText(s.helo(), maxNameLength),
		TLS:           s.conn.TLS(),
		Path:          tx.env.ReversePath,
		Params:        esmtpParameters(s.conn.Command()),
		User:          s.client.userName(),
		AuthMechanism: s.client.authMechanism,
		Omit:          omittedFields(tx.isSubmitted()),
	})
}

// maxESMTPParameters limits how many of a command's parameters are passed to milters.
const maxESMTPParameters = 20

// esmtpParameters returns the parameters that follow the address in a MAIL or
// RCPT command line.
func esmtpParameters(line string) []string {
	_, parameters, _ := wire.SplitCommand(line)
	list := strings.Fields(parameters)
	return list[:min(len(list), maxESMTPParameters)]
}

// changeEnvelope applies the milters' sender and recipient changes to env, and
// reports whether any recipients remain.
func (s *session) changeEnvelope(ctx context.Context, env *mail.Envelope, r milter.Result) (bool, error) {
	if r.SenderChanged {
		env.ReversePath = r.Sender
	}
	for _, changes := range r.Recipients {
		if err := s.changeRecipients(ctx, env, changes); err != nil {
			return false, err
		}
	}
	// If a milter has set a non-ASCII sender, the message now needs SMTPUTF8.
	env.UTF8 = env.UTF8 || !mail.IsASCII(env.ReversePath)
	return len(env.Recipients) > 0, nil
}

// changeRecipients applies one milter's recipient changes to env. Milters are
// configured by the administrator, so they have relay permission and can add,
// say, an archive address in another domain.
//
// If a new recipient is permanently rejected or exceeds the recipient limit, we
// normally just log it. The exception is a redirect, where the milter removes
// some recipients and adds others. If none of the new ones is accepted, the
// message would be lost, so we return an error.
func (s *session) changeRecipients(ctx context.Context, env *mail.Envelope, changes milter.RecipientChanges) error {
	index := func(addr mail.Address) int {
		return slices.IndexFunc(env.Recipients, func(other string) bool {
			return strings.EqualFold(other, addr.String())
		})
	}

	var removed bool    // at least one recipient was removed
	var added bool      // at least one new recipient is now in the envelope
	var rejection error // most recent reason for skipping a new recipient
	for _, addr := range changes.Removed {
		if i := index(addr); i >= 0 {
			removed = true
			env.Recipients = slices.Delete(env.Recipients, i, i+1)
			// DSNParams is either empty or parallel to Recipients.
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
				return err // defer the message; the recipient may be accepted on retry
			}
			s.srv.log.Warn("cannot add recipient requested by milter",
				"milter", changes.Filter, "session", s.client.sessionID, "message", s.filter.ID(),
				"recipient", addr.String(), "reason", err.Error())
			rejection = err
			continue
		}

		addRecipient(env, addr.String(), mail.DSNParams{})
		// The new recipient may be in another domain, and would fail later
		// unless the envelope allows relaying. This doesn't let the client
		// relay, because RCPT has already checked its recipients against its
		// own permissions.
		env.Relay = true
		added = true
	}

	// Use %v rather than %w, so that the client gets a temporary failure
	// instead of the new recipient's rejection.
	if removed && rejection != nil && !added {
		return fmt.Errorf("milter %s replaced the recipients, but none of the new ones was accepted: %v",
			changes.Filter, rejection)
	}
	return nil
}

var errTooManyRecipients = errors.New("the message already has the maximum number of recipients")

// checkAddedRecipient returns an error if a milter can't add addr to env.
func (s *session) checkAddedRecipient(ctx context.Context, env *mail.Envelope, addr mail.Address) error {
	switch {
	case len(env.Recipients) >= s.srv.cfg.Limits.MaxRecipients:
		return errTooManyRecipients
	case addr.UTF8() && !env.UTF8:
		return reply.UTF8NotRequested.Reply()
	}
	// Milters may add recipients in any domain. The lookup counts toward the
	// client's share of recipient lookups.
	return s.srv.cfg.Directory.Verify(ctx, addr, true /* relay */, s.tx.chargedTo)
}

// discardMessage counts and logs a message that a milter has discarded. by is
// the milter's name, or a note that all recipients were removed. It returns a
// success reply, since the client isn't supposed to find out.
func (s *session) discardMessage(env mail.Envelope, fields mail.Fields, by string, size int64) *mail.Reply {
	s.srv.stats.increment(&s.srv.stats.Discarded)
	s.srv.log.Info("discarded", "milter", by, "session", s.client.sessionID,
		"message", s.filter.ID(), "message_id", fields.MessageID,
		"sender", env.ReversePath, "recipients", strings.Join(env.Recipients, " "),
		"size", size, "remote", s.client.ipText)
	return reply.Discarded.Reply(s.filter.ID())
}
