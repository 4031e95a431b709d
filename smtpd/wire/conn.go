package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"mailraft/internal/limit"
	"mailraft/internal/mail"
)

// Conn is a client connection, presented to go-smtp as a [net.Conn]. Read
// returns only commands that we've already checked, and Write inspects each
// reply before it's sent. This lets us handle everything that could lose or
// alter mail without patching go-smtp.
//
// Only Revoke and startDraining are safe for concurrent use. All other methods
// must be called from the goroutine that serves the connection.
type Conn struct {
	Owner any // per-connection data for the Config callbacks; unused by this package
	// Slot is this connection's share of the server's connection limit. When
	// the limit is reached, the slot can be given to a new client, and Revoke
	// is called. Slot is set by Config.Admit, and is nil if there is no limit.
	Slot *limit.Slot
	// IsForwarded is set by XFORWARD, which indicates that the client is a mail
	// server that has already accepted the next message. OriginalClient holds
	// the command's attributes, all of which are optional. The caller must
	// clear both fields after each transaction.
	IsForwarded    bool
	OriginalClient mail.Forwarded
	// IsLenient lets the client end its lines with a bare LF or CR CR LF, send
	// without waiting for replies, and omit HELO. That gives up the protection
	// against SMTP smuggling, so Config.Identify must only set it for trusted
	// clients.
	IsLenient bool
	// SawLenientEnd is set if IsLenient would have ended the latest DATA message sooner.
	SawLenientEnd bool

	cfg               *Config
	socket            net.Conn // underlying network connection
	stream            net.Conn // what we read and write: the tls field after a handshake, otherwise socket in an ackingConn
	tls               *tls.Conn
	implicitTLS       bool // TLS starts before the greeting
	expectProxyHeader bool // a PROXY header is required and hasn't been read yet
	remote            net.Addr
	local             net.Addr
	// onClose is set by the Listener. It stops watching for shutdown and calls
	// Config.Closed.
	onClose func()
	closed  bool

	// revoked is canceled by Revoke. The connection then closes the next time we
	// wait for the client, or in Sleep.
	revoked    context.Context
	setRevoked context.CancelFunc

	// mu guards draining and phase, and keeps Revoke from racing with a new
	// deadline. phase says what we're currently waiting for, which determines
	// whether draining or revoked interrupts the read.
	mu       sync.Mutex
	draining bool // the server is shutting down; close once no transaction is open
	phase    phase

	input
	session
	replies
}

// session holds a connection's SMTP protocol state.
type session struct {
	greeted       bool   // the greeting, or a rejection in its place, has been queued
	helloVerb     string // "EHLO" or "HELO" once accepted; cleared by STARTTLS
	authenticated bool
	inTransaction bool      // MAIL has been accepted
	txDeadline    time.Time // when the open transaction times out

	verb             string // command that the next reply is for
	commandLine      string // full line for verb, as passed to go-smtp; may be logged
	pendingCommand   string // command to be handled next, such as one that interrupted a BDAT message
	passwordPossible bool   // the client may have sent AUTH, so unknown commands could be passwords
	errorCount       int    // rejected commands since the last accepted message; see Config.MaxErrors
	noProgressCount  int    // commands such as NOOP since the last accepted message; see Config.MaxCommands
	forwardCount     int    // XFORWARD commands for the current transaction, if IsForwarded

	libraryInput []byte // data waiting to be read by go-smtp

	libraryAwaitsDot bool // go-smtp has accepted DATA and is waiting for the final dot
	// msg is the message being received, from Begin until go-smtp is given the
	// final dot. Otherwise it's nil.
	msg            *Message
	chunkRemaining int64 // unread bytes in the current BDAT chunk
	lastChunk      bool  // the current chunk is marked LAST
}

// Pseudo-verbs stored in session.verb when a reply isn't for a known command.
const (
	verbConnect = "CONNECT" // the greeting
	verbMessage = "MESSAGE" // the reply to a message's content
	verbOther   = "OTHER"   // an unknown command
)

func newConn(nc net.Conn, cfg *Config, implicitTLS bool) *Conn {
	c := &Conn{
		cfg:         cfg,
		socket:      nc,
		stream:      &ackingConn{Conn: nc},
		implicitTLS: implicitTLS,
		remote:      nc.RemoteAddr(),
		local:       nc.LocalAddr(),
		phase:       phaseConnecting,
	}
	c.revoked, c.setRevoked = context.WithCancel(context.Background())
	c.expectProxyHeader = cfg.ProxyFrom(c.remote)
	c.smallBuf = make([]byte, maxLine)
	c.buf = c.smallBuf
	return c
}

// Read implements net.Conn. It supplies go-smtp with the next command line, or
// with the dot that ends a message. The content itself bypasses go-smtp and is
// read through [Message].
func (c *Conn) Read(p []byte) (int, error) {
	if len(c.libraryInput) == 0 {
		if err := c.prepareInput(); errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err // makes go-smtp reply 421 and close the connection
		} else if err != nil {
			return 0, io.EOF // go-smtp would log any other error
		}
	}
	n := copy(p, c.libraryInput)
	c.libraryInput = c.libraryInput[n:]
	return n, nil
}

// prepareInput fills c.libraryInput with whatever go-smtp should read next.
// That's the final dot if it has accepted DATA, and otherwise the next command.
// Before that, it completes any pending PROXY header or implicit TLS handshake,
// and skips any unread part of a rejected BDAT chunk.
func (c *Conn) prepareInput() error {
	if c.readErr == net.ErrClosed { // set by Close or handleProxyHeader; go-smtp keeps reading anyway
		return c.readErr
	}
	if err := c.ensureSetup(); err != nil {
		return err
	}
	if c.libraryAwaitsDot {
		return c.endMessage()
	}
	// A final reply, such as a 421, has been queued.
	if c.closeAfterReply {
		return c.closeGracefully()
	}
	// We're between commands, so a reply such as a timeout isn't for any of them.
	c.setCommand("" /* verb */, "" /* text */)
	if err := c.skipChunk(); err != nil {
		return err
	}
	return c.nextCommand()
}

// TLS returns the TLS connection state, or nil if the connection isn't encrypted.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	state := c.tls.ConnectionState()
	return &state
}

// Extended reports whether the client introduced itself with EHLO rather than HELO.
func (c *Conn) Extended() bool { return c.helloVerb == "EHLO" }

// Command returns the current command line, as passed to go-smtp. Use it to
// parse addresses, because go-smtp strips the quotes from a quoted local part.
func (c *Conn) Command() string { return c.commandLine }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn. Behind a load balancer, it returns the
// client's real address once the PROXY header has been read.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements net.Conn, but does nothing. We use Config.Timeouts
// instead, because the deadline that go-smtp sets for a command would also
// apply to the whole message that follows.
func (c *Conn) SetDeadline(time.Time) error { return nil }

// SetReadDeadline does nothing. See [Conn.SetDeadline].
func (c *Conn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline does nothing. See [Conn.SetDeadline].
func (c *Conn) SetWriteDeadline(time.Time) error { return nil }

// Close flushes any buffered replies, closes the connection and calls
// Config.Closed. Further calls do nothing. It isn't safe for concurrent use.
// Other goroutines can call Revoke, or cancel the Config.Closing context to
// close every connection.
func (c *Conn) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	_ = c.flush(closeTimeout) // the client may have disconnected
	c.freeLargeBuffer(true /* discardUnread */)
	c.readErr = net.ErrClosed
	err := c.stream.Close()
	if c.onClose != nil {
		c.onClose()
	}
	return err
}

// startDraining arranges for the connection to be closed with a 421 reply as
// soon as no transaction is open, which is immediately if it's idle. It's safe
// to call from any goroutine.
func (c *Conn) startDraining() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.draining = true
	c.interruptRead()
}

// Revoke evicts the connection after a full server has given its Slot to a new
// client. It only takes effect while we're waiting for input or in Sleep, so a
// client that has sent a complete message gets the result first, unless it has
// stopped reading. It doesn't block, and is safe to call from any goroutine.
func (c *Conn) Revoke() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setRevoked()
	c.interruptRead()
	c.socket.SetWriteDeadline(time.Now().Add(closeTimeout))
}

// Sleep delays the reply to the current command by d, or until Config.Closing
// is canceled. The connection counts as idle in the meantime, or an attacker
// could tie up every slot by provoking delays.
//
// If the connection is evicted, Sleep returns a *mail.Reply at once. The caller
// must send it in place of the command's result, which would otherwise be
// revealed early.
func (c *Conn) Sleep(d time.Duration) error {
	c.Slot.SetServing(false)
	select {
	case <-time.After(d):
	case <-c.revoked.Done():
	case <-c.cfg.Closing.Done():
	}
	c.Slot.SetServing(true)

	if c.isRevoked() {
		return errRevoked
	}
	return nil
}

func (c *Conn) isRevoked() bool { return c.revoked.Err() != nil }
