package wire

import (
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

// Conn is the connection of a client as go-smtp sees it. go-smtp takes it for the network,
// but Read returns only commands that this package has checked, and Write inspects each
// reply. In this way everything that could lose or change mail is done here, and the
// library needs no changes.
//
// All methods except startDraining and Revoke must be called by the goroutine that serves the
// connection.
type Conn struct {
	Owner any // for use by the owner of the listener
	// Place is the right to be one of a limited number of open connections. Config.Admit sets
	// it. It is nil if the number is not limited.
	Place *limit.Place
	// IsForwarded is set by XFORWARD: the client is a mail server, and has accepted the next message already. Forwarded has the
	// attributes of that command, which may all be missing. The owner clears both after each transaction.
	IsForwarded bool
	Forwarded   mail.Forwarded

	cfg      *Config
	raw      net.Conn // the network
	nc       net.Conn // raw, or TLS over it
	tls      *tls.Conn
	implicit bool // the connection begins with TLS
	proxied  bool // the connection must begin with a PROXY header, which was not read yet
	remote   net.Addr
	local    net.Addr
	refusal  *mail.Reply // replaces the greeting; may be nil
	onClose  func()
	closed   bool

	mu      sync.Mutex
	drain   bool // close the connection when no transaction is open
	revoked bool // close the connection as soon as it waits for the client
	phase   phase

	input
	session
	replies
}

// session is the state of the SMTP dialogue.
type session struct {
	greeted       bool   // the greeting was sent
	helloVerb     string // EHLO or HELO, if accepted since the connection or STARTTLS
	authenticated bool
	inTransaction bool      // MAIL was accepted
	txDeadline    time.Time // end of the time for the transaction

	verb           string // command to which the next reply belongs
	text           string // its command line, as passed to go-smtp
	pendingCommand string // command line that has ended a message by BDAT, and is handled next
	maybeSecret    bool   // the client has sent AUTH, so an unknown command may be a password
	errors         int    // rejected commands since the last accepted message
	commands       int    // commands without progress since then

	libraryInput []byte // input that go-smtp has not read yet

	inMessage bool // go-smtp has accepted DATA
	msg       *Message
	chunk     int64 // bytes of the chunk that BDAT has announced that were not read yet
	last      bool  // it is the last chunk
}

// Values of session.verb that are not commands of the client.
const (
	verbConnect = "CONNECT" // the reply is the greeting
	verbMessage = "MESSAGE" // the reply follows the content of a message
	verbOther   = "OTHER"   // the command is unknown
)

func newConn(nc net.Conn, cfg *Config, implicit bool) *Conn {
	c := &Conn{
		cfg:      cfg,
		raw:      nc,
		nc:       nc,
		implicit: implicit,
		remote:   nc.RemoteAddr(),
		local:    nc.LocalAddr(),
		phase:    connecting,
	}
	c.proxied = cfg.ProxyFrom(c.remote)
	c.small = make([]byte, lineMax)
	c.buf = c.small
	return c
}

// Read gives go-smtp a command line, or the dot that ends a message.
func (c *Conn) Read(p []byte) (int, error) {
	if len(c.libraryInput) == 0 {
		if err := c.prepareInput(); errors.Is(err, os.ErrDeadlineExceeded) {
			return 0, err // go-smtp replies 421 and closes the connection
		} else if err != nil {
			return 0, io.EOF // go-smtp would log other errors
		}
	}
	n := copy(p, c.libraryInput)
	c.libraryInput = c.libraryInput[n:]
	return n, nil
}

// prepareInput waits for the next input for go-smtp, and stores it in libraryInput. After go-smtp has
// accepted DATA, this is the dot that ends the message. Otherwise it is the next command, which
// may come after the unread chunk of a rejected BDAT command.
func (c *Conn) prepareInput() error {
	if c.readErr == net.ErrClosed { // go-smtp still reads after Close
		return c.readErr
	}
	if err := c.prepare(); err != nil {
		return err
	}
	if c.inMessage {
		return c.endMessage()
	}
	if c.closing {
		return c.closeGracefully()
	}
	c.setCommand("", "")
	if err := c.skipChunk(); err != nil {
		return err
	}
	return c.nextCommand()
}

// TLS returns the state of the TLS connection, or nil if the client does not use TLS.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	state := c.tls.ConnectionState()
	return &state
}

// Extended reports whether the client has used EHLO instead of HELO.
func (c *Conn) Extended() bool { return c.helloVerb == "EHLO" }

// Command returns the present command line as it was passed to go-smtp. It is needed to
// parse addresses, because go-smtp removes the quotes of a local part.
func (c *Conn) Command() string { return c.text }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn. It returns the address of the client, even if the
// client is behind a load balancer.
func (c *Conn) RemoteAddr() net.Addr { return c.remote }

// SetDeadline implements net.Conn. It does nothing, because Timeouts apply instead:
// go-smtp sets a deadline for a command, which would then limit the whole message.
func (c *Conn) SetDeadline(time.Time) error { return nil }

// SetReadDeadline implements net.Conn. See SetDeadline.
func (c *Conn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline implements net.Conn. See SetDeadline.
func (c *Conn) SetWriteDeadline(time.Time) error { return nil }

// Close sends the outstanding replies and closes the connection. Only go-smtp calls it.
// Other goroutines must end Config.Closing.
func (c *Conn) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	_ = c.flush(closeTime) // the client may have disconnected
	c.freeLargeBuffer(true)
	c.readErr = net.ErrClosed
	err := c.nc.Close()
	if c.onClose != nil {
		c.onClose()
	}
	return err
}

// startDraining closes the connection with the reply 421 as soon as no transaction is open. An
// idle connection is closed at once. Any goroutine can call it.
func (c *Conn) startDraining() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drain = true
	c.interruptRead()
}

// Revoke closes the connection because the server is full and has given its Place to a new
// client. If the client is waiting for a reply, the connection is closed after that reply. So
// a client that has sent a complete message always gets the result. Any goroutine can call it.
func (c *Conn) Revoke() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revoked = true
	c.interruptRead()
}
