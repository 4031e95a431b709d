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

// How long a firewall delays mail depends on the LMTP client's timeouts and
// idle connections. Scenarios therefore use the real client, together with the
// minimal LMTP server in this file, instead of the stub transport in
// mailbox.go.

// lmtpServer is the mailbox server used in scenarios. It identifies each
// message by its last line, which must be the Message-ID.
type lmtpServer struct {
	replyDelay    atomic.Int64 // nanoseconds between the final dot and the reply
	deferQueued   atomic.Bool  // if set, reply 451 to the message with queuedMessageID
	arrivals      sync.Map     // Message-ID -> time.Time of first arrival
	awaitingReply sync.Map     // set of Message-IDs for which a member has sent the final dot and is awaiting the reply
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
			_ = text.PrintfLine("354 go on") // a broken connection will also fail the next read
			lines, err := text.ReadDotLines()
			if err != nil {
				return
			}
			messageID := lines[len(lines)-1]
			if messageID == queuedMessageID && s.deferQueued.Load() {
				reply = "451 4.2.1 the mailbox is locked"
				continue
			}
			s.arrivals.LoadOrStore(messageID, time.Now())
			time.Sleep(time.Duration(s.replyDelay.Load()))
		}
	}
}

// lmtpClient wraps the real LMTP client so that deliveryChecker can check each
// delivery.
type lmtpClient struct {
	*remote.Transport
	p *process
}

// newTransport returns p's delivery transport: the real LMTP client in a
// scenario, and otherwise p's own stub implementation.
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

// copySuffix is appended to a machine's name to form the address of a database
// copy on that machine.
const copySuffix = ".example.test:24"

// locateCopy returns the network node that hosts the database copy at addr.
// That's either a machine's index or w.outside().
func (w *world) locateCopy(addr string) int {
	if m := w.lookupMachine(strings.TrimSuffix(addr, copySuffix)); m != nil {
		return m.i
	}
	return w.outside()
}

func (p *process) dialMailbox(ctx context.Context, _, addr string) (net.Conn, error) {
	w := p.machine.world
	p.checkNoWitness()
	to := w.locateCopy(addr)
	if err := w.net.handshake(ctx, p.machine.i, to); err != nil {
		return nil, err
	}
	near, far := w.net.connect(p.machine.i, to)
	if p.dead() { // checked after connecting, since any later crash resets the connection itself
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
	watched.BeginFinalStep = func() error {
		if err := a.BeginFinalStep(); err != nil {
			return err
		}
		if !c.p.machine.isIntruder() { // an image from a recovery drill is expected to redeliver old mail
			w.checker.checkOwner(c.p, a)
		}
		w.lmtp.awaitingReply.Store(a.Fields.MessageID, true)
		return nil
	}
	defer w.lmtp.awaitingReply.Delete(a.Fields.MessageID)
	return c.Transport.Deliver(ctx, &watched)
}
