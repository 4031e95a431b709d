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

// This file conducts the dialogue of SMTP AUTH (RFC 4954) instead of go-smtp, so that each
// failure gets the reply of the standard, and no password can reach a log. The owner of the
// listener checks the credentials, through Config.Auth.

// authenticate handles AUTH and the following responses (RFC 4954 §4). go-smtp gets none
// of them. The arguments after the mechanism may be a password, so they are not stored in
// the Conn, where they could be logged. authenticate returns an error only if the connection fails.
func (c *Conn) authenticate(arg string) error {
	err := c.logIn(arg)
	if refusal, ok := errors.AsType[*mail.Reply](err); ok {
		c.sendReply(refusal)
		return nil
	}
	if err == nil {
		c.authenticated = true
		c.answer(reply.AuthOk)
	}
	return err
}

// logIn returns nil if the client has authenticated, its refusal as a *mail.Reply, or the error of the connection.
func (c *Conn) logIn(arg string) error {
	name, rest, hasResponse := strings.Cut(arg, " ")
	name = strings.ToUpper(name)
	known := slices.Contains(c.cfg.Mechanisms, name)
	c.setCommand("AUTH", "AUTH")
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

// runExchange runs an exchange to its end. Its result is that of logIn.
func (c *Conn) runExchange(x sasl.Server, response []byte) error {
	for {
		challenge, done, err := x.Next(response)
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

// readResponse reads the next response of the client. The error is a *mail.Reply if the response is
// invalid, if the client has cancelled, or if the server has interrupted the wait (errDrained, errRevoked).
func (c *Conn) readResponse() ([]byte, error) {
	line, err := c.readLine(time.Now().Add(c.cfg.Timeouts.Command), idle)
	if err == errLong {
		return nil, reply.AuthLineTooLong.Reply()
	}
	if err != nil {
		return nil, err
	}
	text, ok := trimCRLF(line)
	switch {
	case !ok:
		c.closing = true // see trimCRLF
		return nil, reply.CommandFraming.Reply()
	case text == "*":
		return nil, reply.AuthCancelled.Reply()
	}
	return decodeResponse(text)
}

// decodeResponse decodes a response. An empty response is not nil, because nil means that
// there is no response yet.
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
