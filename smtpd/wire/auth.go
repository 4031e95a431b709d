package wire

import (
	"encoding/base64"
	"errors"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// This file conducts the dialogue of SMTP AUTH (RFC 4954) instead of go-smtp, so that each
// failure gets the reply of the standard, and no password can reach a log. The owner of the
// listener checks the credentials, through an Exchange.

// Exchange is an authentication with a SASL mechanism (RFC 4422). Next gets the response
// of the client, or nil if there is none yet. If the error is a *mail.Reply, the client
// gets it. Any other error means that the response is malformed.
type Exchange interface {
	Next(response []byte) (challenge []byte, done bool, err error)
}

// authenticate handles AUTH and the following responses (RFC 4954 §4). go-smtp gets none
// of them. The arguments after the mechanism may be a password, so they are not stored in
// the Conn, where they could be logged.
func (c *Conn) authenticate(arg string) error {
	name, rest, hasResponse := strings.Cut(arg, " ")
	name = strings.ToUpper(name)
	known := slices.Contains(c.cfg.Mechanisms, name)
	c.setCommand("AUTH", "AUTH")
	if known {
		c.setCommand("AUTH", "AUTH "+name)
	}
	switch {
	case len(c.cfg.Mechanisms) == 0:
		c.answer(reply.AuthNotOffered)
	case c.tls == nil:
		c.answer(reply.AuthNeedsTLS)
	case c.helloVerb != "EHLO":
		c.answer(reply.AuthNeedsEHLO)
	case c.authenticated:
		c.answer(reply.AuthRepeated)
	case c.inTransaction:
		c.answer(reply.AuthInTransaction)
	case name == "" || strings.ContainsAny(rest, " \t"):
		c.answer(reply.AuthSyntax)
	case !known:
		c.answer(reply.AuthMechanism)
	case !hasResponse:
		return c.runExchange(c.cfg.Auth(c, name), nil)
	default:
		response, ok := decodeResponse(rest)
		if !ok {
			c.answer(reply.AuthBase64)
			return nil
		}
		return c.runExchange(c.cfg.Auth(c, name), response)
	}
	return nil
}

// runExchange runs an exchange to its end. It returns an error only if the connection
// fails.
func (c *Conn) runExchange(x Exchange, response []byte) error {
	for {
		challenge, done, err := x.Next(response)
		if err != nil {
			c.replyAuthFailed(err)
			return nil
		}
		if done {
			c.authenticated = true
			c.answer(reply.AuthOk)
			return nil
		}
		c.sendReply(reply.Challenge.Reply(base64.StdEncoding.EncodeToString(challenge)))
		var ok bool
		response, ok, err = c.readResponse()
		if err != nil || !ok {
			return err
		}
	}
}

// readResponse reads the next response of the client. It returns false if the response is
// invalid or the client has cancelled. The client has got a reply then.
func (c *Conn) readResponse() (response []byte, ok bool, err error) {
	line, err := c.readLine(time.Now().Add(c.cfg.Timeouts.Command), idle)
	switch {
	case err == errLong:
		c.answer(reply.AuthLineTooLong)
		return nil, false, nil
	case err == errDrained || err == errRevoked:
		c.hangUp(err.(*mail.Reply))
		return nil, false, nil
	case err != nil:
		return nil, false, err
	}
	text, ok := trimCRLF(line)
	switch {
	case !ok:
		c.hangUp(reply.CommandFraming.Reply())
		return nil, false, nil
	case text == "*":
		c.answer(reply.AuthCancelled)
		return nil, false, nil
	}
	if response, ok = decodeResponse(text); !ok {
		c.answer(reply.AuthBase64)
	}
	return response, ok, nil
}

// decodeResponse decodes a response. An empty response is not nil, because nil means that
// there is no response yet.
func decodeResponse(text string) (response []byte, ok bool) {
	if text == "=" || text == "" {
		return []byte{}, true
	}
	response, err := base64.StdEncoding.DecodeString(text)
	return response, err == nil
}

func (c *Conn) replyAuthFailed(err error) {
	var r *mail.Reply
	if errors.As(err, &r) {
		c.sendReply(r)
		return
	}
	c.answer(reply.AuthResponse)
}
