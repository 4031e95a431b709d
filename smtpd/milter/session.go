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

// Session runs one SMTP client's messages through all of a listener's filters. The
// server calls Mail, Rcpt, Data, Write and End as a transaction proceeds. The
// filters are consulted in order, stopping at the first rejection. If a filter
// fails, its Config.DefaultAction setting determines whether the message continues.
//
// Those methods return a nil error if the message can continue, or a
// *mail.Reply to send to the client. Any other error means that the server is
// shutting down or couldn't spool the message.
//
// A nil Session has no filters. Its methods do nothing, except for Write and
// CopyMessage, which must not be called. A Session is not safe for concurrent
// use.
type Session struct {
	ctx            context.Context
	client         Client
	peers          []*peer // one per filter, in order
	deferredBefore bool    // an unavailable filter has already caused a deferral in this session

	messageCount int // number of messages started
	message          // state of the current message, including id, result and failureReply
}

// NewSession returns a Session for client c, or nil if there are no filters. It
// doesn't connect to the filters until Mail, because TLS and AUTH aren't
// settled before then and many clients never send any mail. The connections are
// closed when ctx is done.
func NewSession(ctx context.Context, filters []*Filter, c Client) *Session {
	if len(filters) == 0 {
		return nil
	}
	s := &Session{ctx: ctx, client: c}
	for _, f := range filters {
		s.peers = append(s.peers, &peer{filter: f})
	}
	return s
}

// Mail starts a new message, aborting any previous one. It first connects to
// each filter if necessary, including any that failed on an earlier message,
// and sends it the client's address and greeting. A filter may accept the
// client at that point, and then sees none of its mail.
func (s *Session) Mail(sender Sender) error {
	if s == nil {
		return nil
	}

	s.Abort()
	s.messageCount++
	s.message = message{
		id:      s.client.Session + "." + strconv.Itoa(s.messageCount),
		sender:  &sender,
		scanner: mail.FieldScanner{Omit: sender.Omit},
		// The empty first field is a placeholder for our own Received field.
		header: make(header, 1),
		spool:  spool{dir: s.client.SpoolDir},
	}

	for _, p := range s.peers {
		p.startMessage()
	}

	args := append([]string{"<" + sender.Path + ">"}, sender.Params...)
	return s.sendEnvelope(request{cmd: cmdMail, data: encodeStrings(args...), macros: sender.mailMacros(s.id)})
}

// sendEnvelope sends an envelope command to the filters, and saves it in case we
// have to reconnect.
func (s *Session) sendEnvelope(req request) error {
	return s.forEachPeer(func(p *peer) error {
		err := p.call(req.cmd, req.data, req.macros)
		if err == nil {
			p.envelope = append(p.envelope, req)
		}
		return err
	})
}

// ID returns the identifier that filters log for the current message (the "i"
// macro). It's the session ID plus a sequence number. We can't use the queue
// ID, which isn't assigned until after filtering.
func (s *Session) ID() string {
	if s == nil {
		return ""
	}
	return s.id
}

// Rcpt checks a recipient with the filters. Call it only for recipients that
// the server would otherwise accept. A reply applies to this recipient alone,
// unless its code is 421.
func (s *Session) Rcpt(addr string, params []string) error {
	if s == nil {
		return nil
	}
	_, host, _ := strings.Cut(addr, "@")
	macros := []string{"i", s.id, "{rcpt_addr}", addr, "{rcpt_host}", host, "{rcpt_mailer}", "smtp"}
	args := append([]string{"<" + addr + ">"}, params...)
	return s.sendEnvelope(request{cmd: cmdRcpt, data: encodeStrings(args...), macros: macros})
}

// Data checks with the filters whether the client may start sending the message
// content.
func (s *Session) Data() error {
	if s == nil {
		return nil
	}
	return s.sendEnvelope(request{cmd: cmdData, macros: []string{"i", s.id}})
}

// Abort cancels the current message, if any, and releases its spool file. ID
// remains valid until the next Mail.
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

// Close disconnects from all filters. Call Abort first if a message has been started.
func (s *Session) Close() {
	if s == nil {
		return
	}
	for _, p := range s.peers {
		p.quit()
	}
}

// forEachPeer calls fn, through peer.withConn, for each filter that still needs
// to see the message. It stops at the first error that remains after handleError.
//
// Discarding a message isn't an error, because the client must be told that it
// was accepted. We note it in the Result, and all of the filters skip the rest
// of the message.
func (s *Session) forEachPeer(fn func(*peer) error) error {
	if s.failureReply != nil {
		return s.failureReply
	}

	for _, p := range s.peers {
		if p.skipsMessage {
			continue
		}
		if err := p.withConn(s.ctx, &s.client, s.sender, fn); err != nil {
			if err = s.handleError(p, err); err != nil {
				return err
			}
		}
		if p.discarded && s.result.Discarded == "" {
			s.result.Discarded = p.filter.Name()
			for _, other := range s.peers {
				other.abort()
				other.skipsMessage = true
			}
		}
	}
	return nil
}

// handleError converts an error from p into a reply for the client, or nil if
// the message can continue. Rejections are passed through.
//
// If the filter has failed, we disconnect from it and Config.DefaultAction applies.
func (s *Session) handleError(p *peer, err error) error {
	if rejection, ok := errors.AsType[*mail.Reply](err); ok {
		// The filter may have rejected the client just for having no hostname.
		// If our DNS lookup failed, that isn't the client's fault, so defer
		// instead.
		if rejection.Permanent() && s.client.NameLookupFailed {
			return reply.FilterNoHostname.Reply(rejection.Text)
		}
		return rejection
	}
	// The filter works, but not for this message, for example because its
	// changes are invalid. Always defer, so that a sender can't use this to
	// bypass it.
	if errors.Is(err, errNotApplied) {
		p.filter.log.Warn("message deferred because milter changes cannot be applied",
			"session", s.client.Session, "message", s.id, "error", err)
		p.quit() // the filter may still be sending changes
		return reply.FilterChangesInvalid.Reply(p.filter.Name())
	}
	// We've already acknowledged that command, so the client has to start over.
	if errors.Is(err, errReplayRejected) {
		s.failureReply = reply.FilterTempfail.Reply()
		return s.failureReply
	}
	if s.ctx.Err() != nil {
		return fmt.Errorf("query milter %s: %w", p.filter.Name(), err)
	}
	// Don't apply Config.DefaultAction if the filter is merely busy, or a client
	// could bypass it by exhausting its connections.
	if errors.Is(err, errBusy) && p.filter.downtime() == 0 {
		p.filter.countVerdict("busy")
		s.failureReply = reply.FilterBusy.Reply()
		return s.failureReply
	}

	p.fail(err)
	switch p.filter.cfg.DefaultAction {
	case Accept:
		p.filter.log.Info("milter skipped because it failed",
			"session", s.client.Session, "message", s.id, "error", err)
		p.skipsMessage = true
		return nil
	case Quarantine:
		p.skipsMessage = true
		reason := fmt.Sprintf("not checked by %s: %v", p.filter.Name(), err)
		s.result.Quarantine = cmp.Or(s.result.Quarantine, mail.CleanText(reason, maxText))
		return nil
	}
	p.filter.log.Info("message deferred because a milter failed",
		"session", s.client.Session, "message", s.id, "error", err)
	// If this is the session's second failure or the filter has been down for a
	// while, reply 421. That closes the connection and sends the client to
	// another server, where the filter may be working.
	s.failureReply = reply.FilterUnavailable.Reply()
	if s.deferredBefore || p.filter.downtime() > maxRestartTime {
		s.failureReply = reply.FilterUnavailableAgain.Reply()
	}
	s.deferredBefore = true
	return s.failureReply
}
