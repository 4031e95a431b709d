package milter

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

// This file has the wire format of Sendmail's milter protocol, with which we talk to a mail
// filter. Each packet has a length of four bytes, a code of one byte, and data. A connection
// begins with a negotiation, in which the filter chooses the commands that it wants to get.
// The numbers are those of libmilter's mfdef.h and mfapi.h.

// Codes of the commands that we send.
const (
	cmdAbort   = 'A'
	cmdBody    = 'B'
	cmdConnect = 'C'
	cmdMacro   = 'D'
	cmdEnd     = 'E'
	cmdHelo    = 'H'
	cmdHeader  = 'L'
	cmdMail    = 'M'
	cmdEOH     = 'N' // end of the header
	cmdOptions = 'O'
	cmdQuit    = 'Q'
	cmdRcpt    = 'R'
	cmdData    = 'T'
)

// Codes of the responses of a filter.
const (
	rspAddRcpt      = '+'
	rspDeleteRcpt   = '-'
	rspAddRcptArgs  = '2'
	rspShutdown     = '4'
	rspAccept       = 'a'
	rspContinue     = 'c'
	rspDiscard      = 'd'
	rspChangeSender = 'e'
	rspAddHeader    = 'h'
	rspInsertHeader = 'i'
	rspChangeHeader = 'm'
	rspProgress     = 'p'
	rspQuarantine   = 'q'
	rspReject       = 'r'
	rspSkip         = 's'
	rspTempfail     = 't'
	rspReplaceBody  = 'b'
	rspReply        = 'y'
)

// offeredActions are the changes that a filter may request. Choosing macros (0x100)
// is not among them, because a filter always gets all macros.
const offeredActions = 0x01 | // add header fields
	0x02 | // replace the body
	0x04 | // add recipients
	0x08 | // remove recipients
	0x10 | // change and remove header fields
	0x20 | // quarantine
	0x40 | // change the sender
	0x80 // add recipients with parameters

// Protocol flags. With them the filter chooses the commands it gets and answers.
const (
	flagLeadingSpace = 0x100000 // header values include the space after the colon
	offeredFlags     = 0x1ff7ff // all except rejected recipients (0x800), which are never sent
	versionMax       = 6
)

// commandFlags has two protocol flags for each command: the filter does not want to
// get the command, and the filter does not answer it.
var commandFlags = map[byte]struct{ unwanted, unanswered uint32 }{
	cmdConnect: {unwanted: 0x01, unanswered: 0x1000},
	cmdHelo:    {unwanted: 0x02, unanswered: 0x2000},
	cmdMail:    {unwanted: 0x04, unanswered: 0x4000},
	cmdRcpt:    {unwanted: 0x08, unanswered: 0x8000},
	cmdBody:    {unwanted: 0x10, unanswered: 0x80000},
	cmdHeader:  {unwanted: 0x20, unanswered: 0x80},
	cmdEOH:     {unwanted: 0x40, unanswered: 0x40000},
	cmdData:    {unwanted: 0x200, unanswered: 0x10000},
}

// packetHeadSize is the size of the length and the code, in bytes.
const packetHeadSize = 5

// chunkMax is the largest piece of the body that the protocol allows in one packet.
const chunkMax = 65535

// progressMax limits how long a filter may delay an answer by sending progress
// packets. The client gives up after ten minutes (RFC 5321 §4.5.3.2.6).
const progressMax = 9 * time.Minute

var errProtocol = errors.New("milter protocol violation")

// conn is a connection to a filter.
type conn struct {
	nc        net.Conn
	r         *bufio.Reader
	out       []byte      // packets to send with the next flush
	stopWatch func() bool // cancels the closing of nc at the end of the context
	slot      *slot       // this connection's share of the connection limit; nil for Filter.Probe
	bodyLeft  int64       // unread bytes of a packet with a new body

	// What the filter has chosen in the negotiation.
	version uint32
	flags   uint32
}

// newConn negotiates the protocol on nc. It closes nc if that fails, and when ctx
// ends.
func newConn(ctx context.Context, nc net.Conn, timeout time.Duration) (*conn, error) {
	c := &conn{nc: nc, r: bufio.NewReaderSize(nc, 1024)}
	c.stopWatch = context.AfterFunc(ctx, func() { nc.Close() })
	if err := c.negotiate(timeout); err != nil {
		c.close()
		return nil, fmt.Errorf("negotiate: %w", err)
	}
	return c, nil
}

func (c *conn) close() {
	c.stopWatch()
	c.nc.Close()
}

// negotiate sends our offer and reads the filter's choice. Both consist of three numbers of
// four bytes: the version, the actions and the flags.
func (c *conn) negotiate(timeout time.Duration) error {
	offer := binary.BigEndian.AppendUint32(nil, versionMax)
	offer = binary.BigEndian.AppendUint32(offer, offeredActions)
	offer = binary.BigEndian.AppendUint32(offer, offeredFlags)
	c.addPacket(cmdOptions, offer)
	if err := c.flush(timeout); err != nil {
		return err
	}

	code, data, err := c.receive(timeout)
	if err != nil {
		return err
	}
	if code != cmdOptions || len(data) < 12 {
		return fmt.Errorf("unexpected options response %q (%d bytes): %w", code, len(data), errProtocol)
	}

	c.version = binary.BigEndian.Uint32(data)
	c.flags = binary.BigEndian.Uint32(data[8:])
	if c.version < 2 || c.version > versionMax {
		return fmt.Errorf("version %d: %w", c.version, errProtocol)
	}
	return nil
}

// wantsCommand reports whether the filter wants to get a command. Versions before 4 do not
// know DATA.
func (c *conn) wantsCommand(cmd byte) bool {
	return c.flags&commandFlags[cmd].unwanted == 0 && (cmd != cmdData || c.version > 3)
}

// answersCommand reports whether the filter answers a command.
func (c *conn) answersCommand(cmd byte) bool { return c.flags&commandFlags[cmd].unanswered == 0 }

// addPacket appends a packet to those that the next flush sends.
func (c *conn) addPacket(cmd byte, data []byte) {
	c.out = binary.BigEndian.AppendUint32(c.out, uint32(len(data)+1))
	c.out = append(append(c.out, cmd), data...)
}

func (c *conn) flush(timeout time.Duration) error {
	if err := c.nc.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := c.nc.Write(c.out)
	c.out = c.out[:0]
	if cap(c.out) > 2*chunkMax {
		c.out = nil
	}
	return err
}

// receive returns the next packet that is not a progress report. Each progress
// report restarts the timeout, up to progressMax in total.
func (c *conn) receive(timeout time.Duration) (code byte, data []byte, err error) {
	begun := time.Now()
	for {
		deadline := time.Now().Add(timeout)
		if last := begun.Add(max(timeout, progressMax)); deadline.After(last) {
			deadline = last
		}
		if err := c.nc.SetReadDeadline(deadline); err != nil {
			return 0, nil, err
		}
		code, data, err = c.readPacket()
		if err != nil || code != rspProgress {
			return code, data, err
		}
	}
}

// readPacket returns the next packet. Rspamd sends a new body of any size in one packet, so readPacket
// returns such a packet in pieces.
func (c *conn) readPacket() (code byte, data []byte, err error) {
	code, size := rspReplaceBody, c.bodyLeft
	if size == 0 {
		var head [packetHeadSize]byte
		if _, err := io.ReadFull(c.r, head[:]); err != nil {
			return 0, nil, err
		}
		code, size = head[4], int64(binary.BigEndian.Uint32(head[:]))-1 // the length includes the code
	}

	switch {
	case code == rspReplaceBody && size > 0:
		c.bodyLeft = max(size-chunkMax, 0)
		size -= c.bodyLeft
	case size > changesMax && isChange(code):
		return 0, nil, errTooManyChanges
	case size > changesMax || size < 0:
		return 0, nil, fmt.Errorf("packet of %d bytes: %w", size+1, errProtocol)
	}

	data = make([]byte, size)
	_, err = io.ReadFull(c.r, data)
	return code, data, err
}

// quit tells the filter that the session ends, and closes the connection.
func (c *conn) quit() {
	c.addPacket(cmdQuit, nil)
	_ = c.flush(time.Second) // the filter may have closed the connection already
	c.close()
}

// encodeStrings encodes strings as the protocol requires, each with a NUL at its
// end. It replaces a NUL inside a string by a space.
func encodeStrings(list ...string) []byte {
	var b []byte
	for _, s := range list {
		b = append(b, strings.ReplaceAll(s, "\x00", " ")...)
		b = append(b, 0)
	}
	return b
}

// cutString returns the bytes before the first NUL.
func cutString(b []byte) string {
	text, _, _ := strings.Cut(string(b), "\x00")
	return text
}
