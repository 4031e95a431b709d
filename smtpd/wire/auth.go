package wire

import (
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-sasl"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file implements the SMTP AUTH exchange (RFC 4954). We don't leave it to
// go-smtp, because we want each failure to get the reply that the RFC
// specifies, and passwords must never reach a log. Credentials are checked by
// the SASL server that Config.Auth returns.

// authenticate handles an AUTH command and the exchange that follows (RFC 4954
// §4), and replies with the outcome. arg is the rest of the command line: the
// mechanism name and an optional initial response. authenticate returns an
// error only if the connection fails.
func (c *Conn) authenticate(arg string) error {
	err := c.tryAuth(arg)
	if rejection, ok := errors.AsType[*mail.Reply](err); ok {
		c.sendReply(rejection)
		return nil
	}
	if err == nil {
		c.authenticated = true
		c.sendPredefined(reply.AuthOk)
	}
	return err
}

// tryAuth validates an AUTH command and runs the exchange. It returns nil if
// the client authenticated, or a *mail.Reply for the caller to send if it
// didn't. Any other error is a connection failure.
func (c *Conn) tryAuth(arg string) error {
	name, rest, hasResponse := strings.Cut(arg, " ")
	name = strings.ToUpper(name)
	known := slices.Contains(c.cfg.Mechanisms, name)
	// The command line that we record may be logged, and arg may contain a
	// password. Record only the mechanism name, and only if it really is one.
	c.setCommand("AUTH" /* verb */, "AUTH" /* text */)
	if known {
		c.setCommand("AUTH", "AUTH "+name)
	}

	switch {
	case len(c.cfg.Mechanisms) == 0:
		return reply.AuthNotOffered.Reply()
	case c.tls == nil:
		return reply.AuthNeedsTLS.Reply()
	case c.helloVerb != "EHLO":
		return reply.AuthNeedsEHLO.Reply()
	case c.authenticated:
		return reply.AuthRepeated.Reply()
	case c.inTransaction:
		return reply.AuthInTransaction.Reply()
	case name == "" || strings.ContainsAny(rest, " \t"):
		return reply.AuthSyntax.Reply()
	case !known:
		return reply.AuthMechanism.Reply()
	case !hasResponse:
		return c.runExchange(c.cfg.Auth(c, name), nil)
	}

	response, err := decodeResponse(rest)
	if err != nil {
		return err
	}
	return c.runExchange(c.cfg.Auth(c, name), response)
}

// runExchange alternates challenges and responses until the SASL exchange
// finishes. response is the client's initial response, or nil if there was
// none. Errors are the same as for tryAuth.
func (c *Conn) runExchange(server sasl.Server, response []byte) error {
	for {
		challenge, done, err := server.Next(response)
		if _, isReply := errors.AsType[*mail.Reply](err); err != nil && !isReply {
			return reply.AuthResponse.Reply()
		}
		if err != nil || done {
			return err
		}
		c.sendReply(reply.Challenge.Reply(base64.StdEncoding.EncodeToString(challenge)))
		if response, err = c.readResponse(); err != nil {
			return err
		}
	}
}

// readResponse reads and decodes the client's response to a challenge. The
// error is a *mail.Reply if the response is invalid, the client canceled the
// exchange, or the read was interrupted because the server is shutting down or
// evicting this connection.
func (c *Conn) readResponse() ([]byte, error) {
	// AUTH happens outside a mail transaction, so a shutdown may interrupt the wait.
	line, err := c.readLine(time.Now().Add(c.cfg.Timeouts.Command), phaseIdle)
	if err == errLineTooLong {
		return nil, reply.AuthLineTooLong.Reply()
	}
	if err != nil {
		return nil, err
	}
	text, ok := c.trimLineEnd(line)
	switch {
	case !ok:
		c.closeAfterReply = true // a bare CR, bare LF or NUL may be an attempt to smuggle commands
		return nil, reply.CommandFraming.Reply()
	case text == "*":
		return nil, reply.AuthCancelled.Reply()
	}
	return decodeResponse(text)
}

// decodeResponse decodes a base64 SASL response. An empty response, which may
// be written as "=", yields an empty, non-nil slice, because sasl.Server takes
// nil to mean that no response has been sent.
func decodeResponse(text string) ([]byte, error) {
	if text == "=" || text == "" {
		return []byte{}, nil
	}
	response, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil, reply.AuthBase64.Reply()
	}
	return response, nil
}
