package simulation

import (
	"context"
	"net"
	"net/textproto"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/deliver"
	"mailraft/deliver/remote"
)

// How long mail waits behind a firewall depends on the timeouts and the idle connections of the LMTP client. So in
// episodes the members use the real client, and the mailbox server speaks LMTP.

// lmtpServer is the mailbox server of an episode. It knows a message by its last line, which is its Message-ID.
type lmtpServer struct {
	replyDelay atomic.Int64 // between the end of a message and the reply, in nanoseconds
	defers     atomic.Bool  // the message queuedField gets 451
	arrivals   sync.Map     // the time.Time of the first arrival, by Message-ID
	unanswered sync.Map     // has the Message-IDs whose end a member has sent, while it waits for the reply
}

func (s *lmtpServer) serve(c net.Conn) {
	text := textproto.NewConn(c)
	defer text.Close()
	for reply := "220 mailbox"; text.PrintfLine("%s", reply) == nil; {
		line, err := text.ReadLine()
		if err != nil {
			return
		}
		reply = "250 2.0.0 ok"
		switch verb, _, _ := strings.Cut(line, " "); verb {
		case "QUIT":
			reply = "221 2.0.0 bye"
		case "DATA":
			_ = text.PrintfLine("354 go on") // if the connection is broken, the next read fails too
			lines, err := text.ReadDotLines()
			if err != nil {
				return
			}
			field := lines[len(lines)-1]
			if field == queuedField && s.defers.Load() {
				reply = "451 4.2.1 the mailbox is locked"
				continue
			}
			s.arrivals.LoadOrStore(field, time.Now())
			time.Sleep(time.Duration(s.replyDelay.Load()))
		}
	}
}

// lmtpClient is the real LMTP client of a process, watched by the referee.
type lmtpClient struct {
	*remote.Transport
	p *process
}

// newTransport returns the transport with which the process reaches the mailbox server.
func (p *process) newTransport() deliver.Transport {
	if p.port == nil {
		return p
	}
	t := &remote.Transport{Host: p.machine.name, Dial: p.dialMailbox}
	p.machine.world.tasks.Go(func() {
		<-p.gone
		t.Close()
	})
	return lmtpClient{Transport: t, p: p}
}

// copySuffix follows the name of a machine in the address of a copy on that machine.
const copySuffix = ".example.test:24"

// locateCopy returns the network position of the copy at an address, which is a machine or the outside.
func (w *world) locateCopy(addr string) int {
	if m := w.findMachine(strings.TrimSuffix(addr, copySuffix)); m != nil {
		return m.i
	}
	return w.outside()
}

func (p *process) dialMailbox(ctx context.Context, _, addr string) (net.Conn, error) {
	w := p.machine.world
	p.checkNoWitness()
	to := w.locateCopy(addr)
	if err := w.net.reach(ctx, p.machine.i, to); err != nil {
		return nil, err
	}
	near, far := w.net.connect(p.machine.i, to)
	if p.dead() { // from here on, a kill resets the connection
		near.reset()
		return nil, errKilled
	}
	w.net.tasks.Go(func() { w.lmtp.serve(far) })
	return near, nil
}

// Deliver implements deliver.Transport.
func (c lmtpClient) Deliver(ctx context.Context, a *deliver.Attempt) []deliver.RecipientResult {
	w := c.p.machine.world
	watched := *a
	watched.Final = func() error {
		if err := a.Final(); err != nil {
			return err
		}
		if !c.p.machine.isIntruder() { // the image of a drill delivers its old mail again
			w.referee.checkOwner(c.p, a)
		}
		w.lmtp.unanswered.Store(a.Fields.MessageID, true)
		return nil
	}
	defer w.lmtp.unanswered.Delete(a.Fields.MessageID)
	return c.Transport.Deliver(ctx, &watched)
}
