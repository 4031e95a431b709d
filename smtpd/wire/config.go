package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/emersion/go-sasl"

	"mailraft/internal/mail"
)

// This file is the contract between package wire and its owner, the SMTP server. Package
// wire handles the connections, but makes no policy: the owner sets limits and timeouts in
// Config, and decides on clients in its callbacks.

// Errors of Message.Next. After any of them, the message must not be accepted.
var (
	ErrTooLarge = errors.New("message is too large")
	ErrSlow     = errors.New("timeout while receiving the message")
	ErrLost     = errors.New("connection lost before the end of the message")
	ErrAborted  = errors.New("client aborted the message")
)

// Timeouts limit how long the server waits.
type Timeouts struct {
	Command   time.Duration // for the next command (RFC 5321 §4.5.3.2.7)
	Block     time.Duration // for the next data of a message (RFC 5321 §4.5.3.2.5)
	Message   time.Duration // from MAIL to the end of the message
	Handshake time.Duration // for a TLS handshake
	Proxy     time.Duration // for a PROXY header
}

// Config applies to all connections of a server. Of its functions, only TLS and Auth may be nil.
type Config struct {
	Domain        string             // name of the server in the reply to EHLO
	DefaultDomain string             // domain of addresses without one, such as <postmaster>
	TLS           func() *tls.Config // if it is nil or returns nil, STARTTLS is not offered
	// When Draining ends, each connection is closed with the reply 421 as soon as it has no open transaction.
	// When Closing ends, all connections are closed at once. Both also apply to later connections.
	Draining, Closing context.Context

	// TLSRequired rejects commands about mail until the client uses TLS.
	TLSRequired bool
	// Mechanisms are the mechanisms of AUTH. They are offered only with TLS. Auth starts
	// an exchange with one of them. If the exchange fails with a *mail.Reply, the client gets
	// this reply. Any other error means that the client's response is malformed.
	Mechanisms []string
	Auth       func(c *Conn, mechanism string) sasl.Server
	ASCII      bool         // SMTPUTF8 is not offered
	SizeMax    func() int64 // largest message, in bytes; no limit if it returns 0
	Timeouts   Timeouts
	// RateMin is the lowest average speed of a message, in bytes per second. It applies
	// after Timeouts.Block. A negative number means no limit.
	RateMin     int64
	ErrorsMax   int // rejected commands since the last accepted message; no limit if negative
	CommandsMax int // commands since then that do not advance a message; no limit if negative

	EarlyTalkers bool                      // clients may send before the greeting and before the reply to EHLO
	GreetDelay   func(*Conn) time.Duration // time before the greeting in which early talkers are detected

	// ProxyFrom reports whether an address is that of a load balancer. Connections from
	// there must begin with a PROXY header. No other connection can have one.
	ProxyFrom func(net.Addr) bool
	// ProxyFailed is called if a PROXY header is missing or invalid.
	ProxyFailed func(from net.Addr, err error)

	// MayForward reports whether a client may use XFORWARD. See Conn.Forwarded.
	MayForward func(net.Addr) bool

	// HandshakeFailed is called after each failed TLS handshake, and before Closed. It is
	// not called if the server has closed the connection. Nor is it called for health
	// checks, which connect to a port with implicit TLS and send nothing.
	HandshakeFailed func(c *Conn, reason error)

	// Admit is called before anything else is done for a connection. If it returns a
	// reply, the connection is rejected with it. It must not block. RemoteAddr may be the
	// address of a load balancer.
	Admit func(*Conn) *mail.Reply
	// Identify is called when RemoteAddr is the address of the client. For a client
	// behind a load balancer, this is after the PROXY header. If it returns a reply, the
	// connection is rejected with it. It must not block.
	Identify func(*Conn) *mail.Reply
	// Greet is called before the greeting 220, and after the handshake of implicit TLS.
	// If it returns a reply, the client gets this reply instead, and is disconnected.
	Greet func(*Conn) *mail.Reply
	// Refused is called for each reply with a code of 400 or above. stage is the command
	// in lower case, or one of connect, idle, message and other.
	Refused func(c *Conn, stage string, code int, line string)
	// Closed is called exactly once for each connection that Admit has accepted.
	Closed func(*Conn)
}

// Stages in Config.Refused at which the command contains an address.
const (
	StageMail = "mail"
	StageRcpt = "rcpt"
)

const (
	lineMax   = 2048      // command line with CRLF; RFC 5321 requires 512 and more for extensions
	bodyBuf   = 64 << 10  // buffer while a message is received
	outMax    = 16 << 10  // buffered replies are sent if there are more bytes than this
	outKept   = 4 << 10   // a larger buffer for replies is freed after they are sent
	lingerMax = 256 << 10 // input that is read and dropped when the server closes a connection

	lingerTime = time.Second     // for reading this input
	closeTime  = 2 * time.Second // for sending the last replies
	writeTime  = time.Minute     // until the client has read the replies
)

// tls returns the present TLS configuration, or nil if TLS is not available.
func (cfg *Config) tls() *tls.Config {
	if cfg.TLS == nil {
		return nil
	}
	return cfg.TLS()
}
