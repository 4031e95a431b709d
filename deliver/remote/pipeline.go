package remote

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"time"
)

// Waiting for each reply costs four round trips per message, plus one per
// recipient. If the server offers PIPELINING (RFC 2920), we instead send all
// the commands up to and including DATA as one group.
//
// Replies can then only be matched to commands by position, so a single extra
// reply could bounce the wrong recipient. We therefore don't act on any of them
// until we know that they line up. A 354 in the last position proves it, since
// only DATA gets that reply. If DATA is rejected, we send QUIT and check that
// the very next reply is 221.
//
// Without such proof, we start over on a new connection without pipelining.
// This can't cause a duplicate, because the message hasn't been sent yet.

const (
	// noPipelining marks a server as suspended in pipelineSuspensions. Looking
	// up any other server there returns math.MaxInt.
	noPipelining    = 0
	noPipeliningTTL = time.Hour // how long the suspension lasts
)

var errMiscount = errors.New("replies do not match the pipelined commands")

// commands holds the commands that precede the message in a transaction.
type commands struct {
	reset, mail, data *command
	rcpts             []*command
}

// newCommands builds the commands for a transaction. recipients holds indexes
// into d.recipientAddrs.
func (d *delivery) newCommands(recipients []int) commands {
	c := commands{
		reset: resetCommand(),
		mail:  d.mailCommand(d.from, d.needsUTF8),
		data:  &command{line: "DATA", wantCode: "354", timeout: dataTimeout},
	}
	c.mail.line += d.mailParameters()
	for _, i := range recipients {
		rcpt := rcptCommand(d.recipientAddrs[i])
		rcpt.line += d.rcptParameters(i)
		c.rcpts = append(c.rcpts, rcpt)
	}
	return c
}

// runCommand sends c and returns nil if it succeeds. If c was already sent in a
// pipelined group, runCommand just returns the stored result.
func (d *delivery) runCommand(c *command) error {
	err := c.result
	if !d.pipelined {
		_, err = d.conn.exchange(c)
	}
	d.recordAccountRefusal(err)
	return err
}

// tryPipelining sends c as a group, stores each command's result and sets
// d.pipelined. It does nothing if the server doesn't offer pipelining or we've
// turned it off.
//
// It only returns an error if pipelining was attempted and failed, in which case
// the caller must close the connection, and may retry on a new one. If the commands
// were pipelined and every recipient was rejected, the caller must not reuse
// the session, because we may have sent QUIT.
func (d *delivery) tryPipelining(c commands) error {
	d.pipelined = d.offers("PIPELINING") && !d.pipelineFailed && d.pipelineSuspensions.get(d.target.addr) != noPipelining
	if !d.pipelined {
		return nil
	}

	group := slices.Concat([]*command{c.mail}, c.rcpts, []*command{c.data})
	if d.sessionReused {
		group = slices.Insert(group, 0, c.reset)
	}
	err := d.conn.sendGroup(group)
	if err == nil && (c.mail.result != nil || c.data.result != nil) {
		// A refused group ends the session, so if the refusal may concern our
		// account, every message could cost a login. Only the first one tells
		// us, since the others follow from it.
		first := slices.IndexFunc(group, func(cmd *command) bool { return cmd.result != nil })
		if _, ok := d.refusalCodes(group[first].result); ok {
			d.suspendPipelining()
		}
	}
	if err == nil && c.data.result != nil {
		// DATA was rejected, so there's no 354 to confirm the order. The
		// rejection is expected if every RCPT was rejected too.
		err = d.conn.quitAndCheckSync()
		hasRecipient := slices.ContainsFunc(c.rcpts, func(rcpt *command) bool { return rcpt.result == nil })
		if err == nil && hasRecipient {
			err = c.data.result // the server may have rejected DATA just because it was pipelined
		}
	}
	if err == nil {
		return nil
	}

	// Stop pipelining for this delivery. If pipelining may have caused the
	// failure, suspend it for other deliveries to this server too. A timeout
	// counts, since we may have been waiting for a reply that the server left
	// out.
	d.pipelineFailed = true
	_, replied := serverReply(err)
	miscounted := isOutOfSync(err) || errors.Is(err, errMiscount) || errors.Is(err, os.ErrDeadlineExceeded)
	// net.ErrClosed means that we closed the connection ourselves.
	hungUp := !replied && !errors.Is(err, net.ErrClosed)
	if miscounted || d.isThrottling(err) || hungUp && !d.sessionReused { // a reused connection may be closed for unrelated reasons
		d.suspendPipelining()
	}
	return err
}

func (d *delivery) suspendPipelining() {
	d.pipelineSuspensions.set(d.target.addr, noPipelining, noPipeliningTTL)
}

// sendGroup pipelines the commands and stores each one's result. It returns an
// error unless every command got either a success or a rejection. After an
// error, the caller must close the connection to stop the writer goroutine.
//
// It reads and writes concurrently to avoid a deadlock when the group is larger
// than the TCP window (RFC 2920 §3.1).
func (c *conn) sendGroup(group []*command) error {
	text, err := c.prepare(group...)
	if err != nil {
		return err
	}

	written := make(chan error, 1)
	go func() {
		_, err := io.WriteString(c.Conn, text)
		written <- err
	}()

	anyRejected := false
	for _, cmd := range group {
		r, err := c.readReply(cmd)
		if err != nil && (!isRejection(r) || isClosing(r)) {
			return err
		}
		if r.Code == 503 && !anyRejected { // "bad sequence of commands" only makes sense after an earlier rejection
			return errMiscount
		}
		cmd.result = err
		anyRejected = anyRejected || err != nil
	}

	// Don't wait forever on a server that replied without reading our commands.
	_ = c.SetWriteDeadline(time.Now().Add(earlyReplyTimeout))
	return errors.Join(<-written, c.checkUnsolicited())
}

// quitAndCheckSync sends QUIT and checks that the next reply is 221, which proves
// that no other replies were pending.
func (c *conn) quitAndCheckSync() error {
	_, err := c.exchange(&command{line: "QUIT", wantCode: "221", timeout: quitTimeout})
	if r, replied := serverReply(err); replied && !isClosing(r) {
		return errMiscount
	}
	return err
}
