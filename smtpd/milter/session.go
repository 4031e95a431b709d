package milter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Session lets the SMTP server consult all mail filters of a listener as if they were one. There
// is a Session for each SMTP client, and the server calls it at each step of a message. The
// filters are asked one after the other, in the order of the configuration. The first refusal
// ends the step. If a filter fails, its policy decides whether the message continues (replyTo).
//
// The methods Mail, Rcpt, Data, Write and End return nil if the message can
// continue, and otherwise a *mail.Reply for the client. They return another error
// only if the server is stopping, or cannot keep the message in its spool.
//
// A nil Session has no filters: its methods do nothing, and Write and CopyMessage
// must not be called. A Session must not be used by several goroutines at the same time.
type Session struct {
	ctx      context.Context
	client   Client
	peers    []*peer // the dialogue with each filter
	deferred bool    // a message was answered with 451 because a filter did not work

	messages int // started so far
	message      // the current one
}

// Begin returns a session for a client, or nil if there are no filters. The filters
// are not contacted before Mail, because TLS and AUTH are not complete earlier, and
// because many clients send no mail at all. When ctx ends, all connections to the
// filters are closed.
func Begin(ctx context.Context, filters []*Filter, c Client) *Session {
	if len(filters) == 0 {
		return nil
	}
	s := &Session{ctx: ctx, client: c}
	for _, f := range filters {
		s.peers = append(s.peers, &peer{filter: f})
	}
	return s
}

// Mail starts a message. Filters that do not know the client yet get its address and
// greeting first.
func (s *Session) Mail(sender Sender) error {
	if s == nil {
		return nil
	}

	s.Abort()
	s.messages++
	s.message = message{
		id:      s.client.Session + "." + strconv.Itoa(s.messages),
		scanner: mail.FieldScanner{Omit: sender.Omit},
		header:  make(header, 1),
		spool:   spool{dir: s.client.SpoolDir},
	}

	for _, p := range s.peers {
		p.startMessage()
		if p.filter.isTooLarge(sender.Size) {
			p.skipLarge()
		}
	}

	return s.askAll(func(p *peer) error {
		if err := p.introduce(s.ctx, &s.client, &sender); err != nil || p.done {
			return err
		}
		args := append([]string{"<" + sender.Path + ">"}, sender.Params...)
		return p.ask(cmdMail, encodeStrings(args...), sender.mailMacros(s.id))
	})
}

// ID returns the name of the current message in the logs of the filters (the macro "i"): the
// session id and a number. It cannot be the queue id, because that is made after the filters
// have decided.
func (s *Session) ID() string {
	if s == nil {
		return ""
	}
	return s.id
}

// Rcpt asks the filters about a recipient that the server would accept. An error
// concerns only this recipient, unless it is a 421 reply.
func (s *Session) Rcpt(addr string, params []string) error {
	if s == nil {
		return nil
	}
	_, host, _ := strings.Cut(addr, "@")
	macros := []string{"i", s.id, "{rcpt_addr}", addr, "{rcpt_host}", host, "{rcpt_mailer}", "smtp"}
	args := append([]string{"<" + addr + ">"}, params...)
	return s.askAll(func(p *peer) error { return p.ask(cmdRcpt, encodeStrings(args...), macros) })
}

// Data asks the filters whether the client may send the content of the message.
func (s *Session) Data() error {
	if s == nil {
		return nil
	}
	return s.askAll(func(p *peer) error { return p.ask(cmdData, nil, []string{"i", s.id}) })
}

// Abort cancels the current message, if there is one.
func (s *Session) Abort() {
	if s == nil {
		return
	}
	for _, p := range s.peers {
		p.abort()
	}
	s.spool.close()
	s.message = message{id: s.id}
}

// Close ends the session at all filters.
func (s *Session) Close() {
	if s == nil {
		return
	}
	for _, p := range s.peers {
		p.quit()
	}
}

// askAll calls ask for each filter that still checks the message. It stops at the
// first filter that refuses. If a filter wants the message to be discarded, the other
// filters are not asked about it any more.
func (s *Session) askAll(ask func(*peer) error) error {
	for _, p := range s.peers {
		if p.done {
			continue
		}
		if err := ask(p); err != nil {
			if err = s.replyTo(p, err); err != nil {
				return err
			}
		}
		if p.discards && s.result.Discarded == "" {
			s.result.Discarded = p.filter.Name()
			for _, other := range s.peers {
				other.abort()
				other.done = true
			}
		}
	}
	return nil
}

// replyTo turns an error of a filter into the reply for the client. A refusal is passed on. If the
// filter has failed ("is away"), its policy Config.WhenAway decides: Accept and Quarantine continue
// without the filter, and the result is nil. Tempfail defers the message, and the reply is kept in
// s.away for the remaining commands of the message.
func (s *Session) replyTo(p *peer, err error) error {
	if refusal, ok := errors.AsType[*mail.Reply](err); ok {
		// The filter may have refused only because the name of the client is missing, which is not the client's fault.
		if refusal.Permanent() && s.client.NameFailed {
			return reply.FilterLacksName.Reply(refusal.Text)
		}
		return refusal
	}
	if errors.Is(err, errNotApplied) {
		p.filter.log.Warn("message deferred because milter changes cannot be applied",
			"session", s.client.Session, "message", s.id, "error", err)
		p.quit() // the filter may still be sending changes
		return reply.FilterChangesInvalid.Reply(p.filter.Name())
	}
	if errors.Is(err, errDisconnected) && s.away != nil {
		return s.away // the message gets the same reply as at the first failure
	}
	if s.ctx.Err() != nil {
		return fmt.Errorf("query milter %s: %w", p.filter.Name(), err)
	}
	// The policy does not apply to a busy filter: all its connections are in use (errBusy), or
	// another session has taken ours (errRevoked). Otherwise a client could bypass the filter by
	// using all its connections.
	worksButBusy := errors.Is(err, errBusy) && p.filter.awayFor() == 0
	if worksButBusy || errors.Is(err, errRevoked) {
		p.filter.countVerdict("busy")
		s.away = reply.FilterBusy.Reply()
		return s.away
	}

	p.fail(err)
	switch p.filter.cfg.WhenAway {
	case Accept:
		p.filter.log.Info("milter skipped because it failed",
			"session", s.client.Session, "message", s.id, "error", err)
		p.done = true
		return nil
	case Quarantine:
		p.done = true
		reason := fmt.Sprintf("not checked by %s: %v", p.filter.Name(), err)
		s.result.Quarantine = cmp.Or(s.result.Quarantine, mail.CleanText(reason, textMax))
		return nil
	}
	p.filter.log.Info("message deferred because a milter failed",
		"session", s.client.Session, "message", s.id, "error", err)
	// After the second failure, or a long one, the reply closes the connection, so
	// that the client tries another server, whose filters may work.
	s.away = reply.FilterUnavailable.Reply()
	if s.deferred || p.filter.awayFor() > restartMax {
		s.away = reply.FilterUnavailableAgain.Reply()
	}
	s.deferred = true
	return s.away
}
