package wire

import (
	"io"
	"time"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Message reads the content of a message that is sent by DATA or BDAT, in pieces, so that
// memory does not depend on its size. It keeps two promises: a message that was cut off never
// looks complete (see Next), and content is never run as commands (see endMessage).
//
// The library go-smtp, which parses the commands, never sees the content. It gets DATA in place of
// the first BDAT, and later only the final dot. If the message ends in another way, go-smtp's reply
// to that DATA must not reach the client, so Conn.dropReply is set.
type Message struct {
	c       *Conn
	pace    pace
	clean   Cleaner
	sizeMax int64
	size    int64 // bytes returned by Next
	err     error // last error of Next; further calls return it again
	ended   bool  // the whole message was read, or reading has failed

	dots dots // for DATA

	chunked   bool  // by BDAT; the following fields are for BDAT only
	chunkSize int64 // size of the present chunk
	received  int64 // bytes of all chunks
}

// Begin returns the message of the present command. The owner calls it when go-smtp calls
// Session.Data. The reply 354, which lets the client send the content, is deferred until the
// first call of Next. So if Session.Data fails before, its error is the reply to DATA.
func (c *Conn) Begin() *Message {
	c.msg = &Message{c: c, pace: c.newPace(), sizeMax: c.cfg.SizeMax(), chunked: c.verb == "BDAT", chunkSize: c.chunk}
	return c.msg
}

// Size returns the number of bytes that Next has returned.
func (m *Message) Size() int64 { return m.size }

// Next returns the next part of the content, without the escaping of dots. It is valid
// until the next call. The error is io.EOF only if the client has sent the complete
// message. Any other error means that the message must not be accepted.
func (m *Message) Next() ([]byte, error) {
	if m.c.goAhead != nil { // the first call sends the reply 354
		m.c.out = append(m.c.out, m.c.goAhead...)
		m.c.goAhead = nil
	}

	m.c.useLargeBuffer()
	for m.err == nil {
		p, err := m.readPiece()
		if err == io.EOF {
			p = m.clean.Finish()
			err = m.flushReplies()
		} else if err == nil {
			p = m.clean.Add(p)
		}

		m.err = err
		m.size += int64(len(p))
		switch {
		case err != nil && err != io.EOF: // a read error takes precedence
		case m.sizeMax > 0 && m.size > m.sizeMax:
			m.err = ErrTooLarge
		case len(p) > 0:
			return p, nil
		}
	}
	return nil, m.err
}

// flushReplies sends the outstanding replies, so that the client does not wait for them
// until the message is committed. It returns io.EOF, the result of Next for a complete
// message. If the client has disconnected, it returns ErrLost, and the message is not
// accepted: the client will send it again.
func (m *Message) flushReplies() error {
	if m.c.flush(writeTime) != nil {
		return ErrLost
	}
	return io.EOF
}

// readPiece returns the next part of the message as the client has sent it, without the
// escaping of dots. At the end it returns io.EOF.
func (m *Message) readPiece() (p []byte, err error) {
	if m.ended {
		return nil, io.EOF
	}
	if m.chunked {
		p, err = m.readChunk()
	} else {
		p, err = m.readData()
	}
	m.ended = err != nil
	return p, err
}

func (m *Message) readData() ([]byte, error) {
	for {
		text, used, end := m.dots.step(m.c.unread())
		m.c.r += used
		switch {
		case end:
			return nil, io.EOF
		case used > 0:
			return text, nil
		}
		if err := m.c.fillMessage(&m.pace, receiving); err != nil {
			return nil, err
		}
	}
}

// readChunk returns the next bytes of a message sent by BDAT. When a chunk is complete, it
// replies and waits for the next chunk.
func (m *Message) readChunk() ([]byte, error) {
	for m.c.chunk == 0 || m.exceedsSizeMax() {
		switch {
		case m.exceedsSizeMax():
			return nil, ErrTooLarge
		case m.c.last:
			return nil, io.EOF
		}
		m.c.sendReply(reply.ChunkOk.Reply(m.chunkSize))
		if err := m.awaitChunk(); err != nil {
			return nil, err
		}
	}

	if len(m.c.unread()) == 0 {
		if err := m.c.fillMessage(&m.pace, receiving); err != nil {
			return nil, err
		}
	}

	p := m.c.unread()
	p = p[:min(int64(len(p)), m.c.chunk)]
	m.c.r += len(p)
	m.c.chunk -= int64(len(p))
	m.received += int64(len(p))
	return p, nil
}

// exceedsSizeMax reports whether the message is too large. It uses the announced size of
// the chunk, so that a chunk that is too large is not stored.
func (m *Message) exceedsSizeMax() bool { return m.sizeMax > 0 && m.c.chunk > m.sizeMax-m.received }

// awaitChunk reads commands until the next BDAT. RSET ends the message (RFC 3030 §2), and
// so do the other commands that end a transaction.
func (m *Message) awaitChunk() error {
	c := m.c
	for {
		text, err := m.readCommand()
		if err != nil {
			return err
		}

		verb, arg := splitVerb(text)
		switch verb {
		case "BDAT":
			c.setCommand(verb, text)
			size, last, ok := parseBDAT(arg)
			if !ok {
				return m.abandon(reply.ChunkSyntax.Reply())
			}
			c.chunk, c.last, m.chunkSize = size, last, size
			return nil
		case "RSET", "EHLO", "HELO", "QUIT":
			c.pendingCommand = text // is run as a normal command after the message has ended
			c.dropReply = true
			return ErrAborted
		case "NOOP":
			c.answer(reply.Noop)
		default:
			c.answer(reply.ChunkSequence)
		}

		if c.countCommand() {
			c.dropReply = true
			return ErrAborted
		}
	}
}

func (m *Message) readCommand() (string, error) {
	deadline := earlier(time.Now().Add(m.c.cfg.Timeouts.Command), m.pace.end)
	line, err := m.c.readLine(deadline, receiving)
	if err == errLong {
		return "", m.abandon(reply.CommandTooLong.Reply())
	}
	if err != nil {
		return "", messageReadError(err)
	}
	text, ok := trimCRLF(line)
	if !ok {
		return "", m.abandon(reply.CommandFraming.Reply())
	}
	return text, nil
}

// abandon sends a last reply and closes the connection. The reply of go-smtp is dropped.
func (m *Message) abandon(r *mail.Reply) error {
	m.c.hangUp(r)
	m.c.dropReply = true
	return ErrAborted
}

// endMessage is called after Session.Data. It reads the part of the message that Data has
// not read, because it must not be taken for commands. Then it passes the final dot to
// go-smtp.
func (c *Conn) endMessage() error {
	m := c.msg
	if m == nil {
		m = c.Begin()
	}

	c.inMessage, c.msg = false, nil
	c.libraryInput = endLine
	c.inTransaction = false
	if c.goAhead != nil { // the client has not got the 354, so it sends no content
		c.goAhead = nil
		return nil
	}

	c.verb = verbMessage
	if m.chunked { // skipChunk drops the rest of the chunk before the next command
		return nil
	}
	for !m.ended { // if the connection is lost, reading the next command fails
		_, _ = m.readPiece()
	}
	return nil
}
