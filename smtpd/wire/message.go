package wire

import (
	"io"

	"mailraft/internal/mail"
	"mailraft/internal/mail/reply"
)

// Message streams the content of a message, so memory use is independent of
// message size. The content is sent either with DATA, as text that ends in a
// line with a single dot, or with BDAT, as a series of chunks of declared size
// (RFC 3030). Message guarantees that a truncated message never appears
// complete (see [Message.Next]), and that content is never interpreted as
// commands (see Conn.endMessage).
//
// go-smtp never sees the content. It receives DATA, which also stands in for
// the first BDAT, and later just the final dot. Conn.startBDAT has already
// parsed that first BDAT into Conn.chunkRemaining and Conn.lastChunk, and
// Message parses the later ones. go-smtp always replies to the dot. After
// [ErrAborted] the client isn't expecting that reply, so we set
// Conn.dropLibraryReply to hide it.
type Message struct {
	c *Conn
	// pace enforces the message's deadline and minimum transfer rate.
	pace    pace
	cleaner Cleaner
	// maxSize is the size limit in bytes, or 0 for no limit.
	maxSize int64
	size    int64 // bytes returned by Next so far, which cleaning can make larger than the input
	err     error // sticky error from Next
	ended   bool  // we've reached the end of the message, or reading failed

	dots dotDecoder // DATA only

	chunked   bool  // sent with BDAT; the fields below only apply if set
	chunkSize int64 // declared size of the current chunk
	received  int64 // bytes read from all chunks so far
}

// Begin returns the message for the current DATA or BDAT command. Call it from
// go-smtp's Session.Data.
//
// The 354 reply that tells the client to send its content is held in
// c.pending354 until the first call to [Message.Next]. If Session.Data fails
// before then, its error becomes the reply to DATA.
func (c *Conn) Begin() *Message {
	c.msg = &Message{c: c, pace: c.newPace(), maxSize: c.cfg.MaxSize(), chunked: c.verb == "BDAT", chunkSize: c.chunkRemaining}
	c.msg.dots.lenient = c.IsLenient && !c.IsForwarded // a forwarded message's text comes from a stranger
	return c.msg
}

// Size returns the number of content bytes that Next has read so far.
func (m *Message) Size() int64 { return m.size }

// Next returns the next part of the content, with dot-stuffing removed and
// sanitized by a [Cleaner]. The result is only valid until the next call.
//
// Next returns io.EOF only if the client has sent the complete message. After
// any other error, the message must not be accepted. The possible errors are
// [ErrTooLarge], [ErrSlow], [ErrLost], [ErrAborted], and a *mail.Reply if the
// connection has been evicted to make space for another client.
func (m *Message) Next() ([]byte, error) {
	if m.c.pending354 != nil { // first call for DATA; BDAT has no 354 reply
		m.c.outbuf = append(m.c.outbuf, m.c.pending354...)
		m.c.pending354 = nil
	}

	m.c.useLargeBuffer()
	for m.err == nil {
		p, err := m.readRaw()
		if err == io.EOF {
			p = m.cleaner.Finish()
			err = m.flushReplies()
		} else if err == nil {
			p = m.cleaner.Add(p)
		}

		// At the end of the message, we may return the last bytes now and
		// io.EOF on the next call.
		m.err = err
		m.size += int64(len(p))
		switch {
		case err != nil && err != io.EOF: // read errors take precedence over the size limit
		case m.maxSize > 0 && m.size > m.maxSize:
			m.err = ErrTooLarge
		case len(p) > 0:
			return p, nil
		}
	}
	return nil, m.err
}

// flushReplies is called at the end of a message. It sends any buffered
// replies, such as those for pipelined chunks, so the client doesn't have to
// wait for the commit to see them. It returns the final error for Next: io.EOF
// on success, or ErrLost if the client has disconnected. In that case the
// client will resend the message, so we shouldn't accept it.
func (m *Message) flushReplies() error {
	if m.c.flush(writeTimeout) != nil {
		return ErrLost
	}
	return io.EOF
}

// readRaw returns the next part of the content, with dot-stuffing removed but
// not yet sanitized. It returns io.EOF at the end of the message.
func (m *Message) readRaw() (p []byte, err error) {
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

// readData returns the next bytes of a DATA message, or io.EOF at the final dot.
func (m *Message) readData() ([]byte, error) {
	for {
		text, used, end := m.dots.step(m.c.unread())
		m.c.readPos += used
		m.c.SawLenientEnd = m.dots.sawLenientEnd
		switch {
		case end:
			return nil, io.EOF
		case used > 0:
			return text, nil
		}
		if err := m.c.fillMessage(&m.pace, phaseReceiving); err != nil {
			return nil, err
		}
	}
}

// readChunk returns the next bytes of a BDAT message. At the end of each chunk
// but the last, it acknowledges the chunk and waits for the next one.
func (m *Message) readChunk() ([]byte, error) {
	for m.c.chunkRemaining == 0 || m.exceedsMaxSize() {
		switch {
		case m.exceedsMaxSize():
			return nil, ErrTooLarge
		case m.c.lastChunk:
			return nil, io.EOF
		}
		m.c.sendReply(reply.ChunkOk.Reply(m.chunkSize))
		if err := m.awaitChunk(); err != nil {
			return nil, err
		}
	}

	if len(m.c.unread()) == 0 {
		if err := m.c.fillMessage(&m.pace, phaseReceiving); err != nil {
			return nil, err
		}
	}

	p := m.c.unread()
	p = p[:min(int64(len(p)), m.c.chunkRemaining)]
	m.c.readPos += len(p)
	m.c.chunkRemaining -= int64(len(p))
	m.received += int64(len(p))
	return p, nil
}

// exceedsMaxSize reports whether the current chunk will take the message over
// the size limit. Using the declared size lets us reject the chunk without
// storing it.
func (m *Message) exceedsMaxSize() bool {
	return m.maxSize > 0 && m.c.chunkRemaining > m.maxSize-m.received
}

// awaitChunk handles commands between chunks until the next BDAT arrives. It
// returns ErrAborted for RSET (RFC 3030 §2) or any other command that ends the
// transaction.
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
			c.chunkRemaining, c.lastChunk, m.chunkSize = size, last, size
			if size == 0 && !last && c.countNoProgressCommand() {
				c.dropLibraryReply = true
				return ErrAborted
			}
			return nil
		case "RSET", "EHLO", "HELO", "QUIT":
			c.pendingCommand = text // handled normally once the message has been aborted
			c.dropLibraryReply = true
			return ErrAborted
		case "NOOP":
			c.sendPredefined(reply.Noop)
		default:
			c.sendPredefined(reply.ChunkSequence)
		}

		// Stray commands, including NOOP, count toward Config.MaxCommands. If
		// that limit or Config.MaxErrors is exceeded, the connection is
		// closing, and the client's final reply has already been queued.
		if c.countNoProgressCommand() {
			c.dropLibraryReply = true
			return ErrAborted
		}
	}
}

// readCommand reads a command line between BDAT chunks. A line that's too long
// or badly framed ends the session. The limits on a slow message apply here too.
func (m *Message) readCommand() (string, error) {
	line, err := m.c.readLineUsing(func() error { return m.c.fillMessage(&m.pace, phaseReceiving) })
	if err == errLineTooLong {
		return "", m.abandon(reply.CommandTooLong.Reply())
	}
	if err != nil {
		return "", err
	}
	text, ok := m.c.trimLineEnd(line)
	if !ok {
		return "", m.abandon(reply.CommandFraming.Reply())
	}
	return text, nil
}

// abandon hangs up with r in place of go-smtp's reply, and returns ErrAborted.
func (m *Message) abandon(r *mail.Reply) error {
	m.c.hangUp(r)
	m.c.dropLibraryReply = true
	return ErrAborted
}

// endMessage gives go-smtp the final dot. Conn.prepareInput calls it when
// go-smtp next reads, after Session.Data has returned. Any content that
// Session.Data left unread is discarded so that it can't be interpreted as
// commands. It always returns nil, even if reading fails, so that go-smtp still
// gets the dot.
func (c *Conn) endMessage() error {
	m := c.msg
	// Session.Data may have returned without calling Begin.
	if m == nil {
		m = c.Begin()
	}

	c.libraryAwaitsDot, c.msg = false, nil
	c.libraryInput = endOfData
	c.inTransaction = false
	if c.pending354 != nil { // 354 was never sent, so no content will follow
		c.pending354 = nil
		return nil
	}

	// go-smtp's next reply is for the content, rather than for DATA or BDAT.
	c.verb = verbMessage
	if m.chunked { // prepareInput will discard the rest of the chunk before the next command
		return nil
	}
	for !m.ended { // a network error, even a timeout, is sticky, so unread content can't become commands
		_, _ = m.readRaw()
	}
	return nil
}
