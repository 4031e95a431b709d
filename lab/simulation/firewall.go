package simulation

import (
	"context"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/mail"
)

// A firewall can block the connections that one machine opens to another, while those in the other direction work.
// A cut of the network cannot model that, because each connection needs packets in both directions.

// rule says what a firewall does with the packets of a connection.
type rule int

const (
	allow  rule = iota
	drop        // new and open connections hang
	refuse      // new connections fail at once, and open ones are reset
)

var errRefused error = syscall.ECONNREFUSED

// setRule sets the rule for the connections that the machine from opens to the machine to.
func (n *network) setRule(r rule, from, to int) {
	way := [2]int{from, to}
	n.mu.Lock()
	n.rules[way] = r
	var open []*conn
	for c := range n.conns {
		if c.way == way && r == refuse {
			open = append(open, c)
		}
	}
	close(n.changed)
	n.changed = make(chan struct{})
	n.mu.Unlock()
	for _, c := range open {
		c.reset()
	}
}

func (n *network) ruleFor(way [2]int) rule {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.rules[way]
}

// reach waits as long as the handshake of a new connection takes. It blocks while packets are lost.
func (n *network) reach(ctx context.Context, from, to int) error {
	for {
		isCut, changed := n.isCut(from, to)
		isCutBack, _ := n.isCut(to, from)
		if !isCut && !isCutBack && n.ruleFor([2]int{from, to}) != drop {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	time.Sleep(2 * n.delay())
	if n.ruleFor([2]int{from, to}) == refuse {
		return errRefused
	}
	return nil
}

// ping is a TCP ping of a member or of a copy. The kernel of a machine answers even if its process has ended.
func (p *process) ping(ctx context.Context, contact string) error {
	w := p.machine.world
	_, addr := mail.SplitContact(contact)
	if strings.HasSuffix(addr, copySuffix) {
		p.checkNoWitness()
		return w.net.reach(ctx, p.machine.i, w.locateCopy(addr))
	}

	to := w.findMachine(addr)
	if to == nil {
		return syscall.EHOSTUNREACH
	}
	if to.isBacklogFull.Load() {
		<-ctx.Done()
		return ctx.Err()
	}

	err := w.net.reach(ctx, p.machine.i, to.i)
	if err == nil && to.process() == nil {
		return errRefused
	}
	return err
}
