package simulation

import (
	"context"
	"strings"
	"syscall"
	"time"

	"mailraft/internal/mail"
)

// This file simulates firewalls, which can block connections from A to B while
// allowing those from B to A. A one-way partition can't model that, because
// every connection needs packets to flow in both directions.

// rule is a firewall's action for a connection.
type rule int

const (
	allow  rule = iota
	drop        // new and existing connections hang
	refuse      // new connections are refused and existing ones are reset
)

var errRefused error = syscall.ECONNREFUSED

// setRule applies r to connections that machine from opens to machine to.
func (n *network) setRule(r rule, from, to int) {
	endpoints := [2]int{from, to}
	n.mu.Lock()
	n.rules[endpoints] = r
	var open []*conn
	for c := range n.conns {
		if c.endpoints == endpoints && r == refuse {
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

func (n *network) ruleFor(endpoints [2]int) rule {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.rules[endpoints]
}

// handshake simulates a TCP handshake. It blocks for as long as packets are
// being dropped, or until ctx is canceled.
func (n *network) handshake(ctx context.Context, from, to int) error {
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
	time.Sleep(2 * n.delayBetween(from, to))
	if n.ruleFor([2]int{from, to}) == refuse {
		return errRefused
	}
	return nil
}

// ping simulates a TCP ping of a member or database copy. If a member's process
// has exited, its kernel still responds by refusing the connection.
func (p *process) ping(ctx context.Context, contact string) error {
	w := p.machine.world
	_, addr := mail.SplitContact(contact)
	if strings.HasSuffix(addr, copySuffix) {
		p.checkNoWitness()
		return w.net.handshake(ctx, p.machine.i, w.locateCopy(addr))
	}

	to := w.lookupMachine(addr)
	if to == nil {
		return syscall.EHOSTUNREACH
	}
	if to.isBacklogFull.Load() {
		<-ctx.Done()
		return ctx.Err()
	}

	err := w.net.handshake(ctx, p.machine.i, to.i)
	if err == nil && to.process() == nil {
		return errRefused
	}
	return err
}
