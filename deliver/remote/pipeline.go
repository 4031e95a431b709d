package remote

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"time"
)

// If each command waits for its reply, a message costs four round trips, and one more for each recipient. So a server
// that offers PIPELINING (RFC 2920) gets all commands up to DATA as one group.
//
// Only the position then tells which reply is for which command, and one reply too many would give a refusal to the
// wrong recipient. So no reply of a group counts before the last one has proved the count. That is 354, which only DATA
// can get, or else the 221 to QUIT. After any other result, the delivery starts again on a new connection, with one
// command at a time. That cannot duplicate mail, because the message was not sent yet.

const (
	noPipelining     = 0         // the entry in Transport.groupLimits for a server that gets no groups
	noPipeliningTime = time.Hour // after a server has miscounted
)

var errMiscount = errors.New("replies do not match the pipelined commands")

// commands are the commands of a transaction that precede the message.
type commands struct {
	reset, mail, data *command
	rcpts             []*command
}

func (d *delivery) newCommands(recipients []int) commands {
	c := commands{
		reset: resetCommand(),
		mail:  d.mailCommand(d.from, d.utf8),
		data:  &command{line: "DATA", positive: "354", timeout: dataTimeout},
	}
	c.mail.line += d.mailParameters()
	for _, i := range recipients {
		rcpt := rcptCommand(d.to[i])
		rcpt.line += d.rcptParameters(i)
		c.rcpts = append(c.rcpts, rcpt)
	}
	return c
}

// run returns the result of a command, which is nil if the reply is positive. It sends the command unless that was done
// in a group.
func (d *delivery) run(c *command) error {
	if d.pipelined {
		return c.result
	}
	_, err := d.conn.exchange(c)
	return err
}

// tryPipelining sends the commands as a group, if the server can take that. It returns false if the group has failed.
// The caller must then close the connection.
func (d *delivery) tryPipelining(c commands) (ok bool) {
	d.pipelined = d.offers("PIPELINING") && !d.stepwise && d.groupLimits.get(d.target.addr) != noPipelining
	if !d.pipelined {
		return true
	}

	group := slices.Concat([]*command{c.mail}, c.rcpts, []*command{c.data})
	if d.reused {
		group = slices.Insert(group, 0, c.reset)
	}
	err := d.conn.sendGroup(group)
	if err == nil && c.data.result != nil {
		err = d.conn.confirmCount()
		hasRecipient := slices.ContainsFunc(c.rcpts, func(rcpt *command) bool { return rcpt.result == nil })
		if err == nil && hasRecipient {
			err = c.data.result // the server may have refused DATA only because it came early
		}
	}
	if err == nil {
		return true
	}

	// Send one command at a time from now on. If pipelining may be the cause, suspend it for other deliveries too.
	d.stepwise = true
	_, replied := serverReply(err)
	miscounted := isOutOfStep(err) || errors.Is(err, errMiscount) || errors.Is(err, os.ErrDeadlineExceeded)
	hungUp := !replied && !errors.Is(err, net.ErrClosed)
	if miscounted || hungUp && !d.reused { // a server may end an old connection for other reasons
		d.suspendPipelining()
	}
	return false
}

func (d *delivery) suspendPipelining() {
	d.groupLimits.set(d.target.addr, noPipelining, noPipeliningTime)
}

// sendGroup sends commands together, and stores their results. It returns an error unless each command has got a
// positive reply or a refusal. After an error, the caller must close the connection, which ends the write.
//
// It reads while it writes. Otherwise both sides would wait for ever if a group is larger than the TCP window
// (RFC 2920 §3.1).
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

	anyRefused := false
	for _, cmd := range group {
		r, err := c.readReply(cmd)
		if err != nil && (!isRefusal(r) || isClosing(r)) {
			return err
		}
		if r.Code == 503 && !anyRefused { // "bad sequence of commands", although the sequence was right
			return errMiscount
		}
		cmd.result = err
		anyRefused = anyRefused || err != nil
	}

	_ = c.SetWriteDeadline(time.Now().Add(earlyReplyTimeout)) // in case the server has replied without reading
	return errors.Join(<-written, c.checkUnasked())
}

// confirmCount sends QUIT. It returns nil if the next reply is the one to QUIT, so that no other reply was pending.
func (c *conn) confirmCount() error {
	_, err := c.exchange(&command{line: "QUIT", positive: "221", timeout: quitTimeout})
	if r, replied := serverReply(err); replied && !isClosing(r) {
		return errMiscount
	}
	return err
}
