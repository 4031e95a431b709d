package remote

import (
	"errors"
	"math"
	"net"
	"sync"
	"time"

	"mailraft/deliver"
)

// recipientLimits gets mail through to servers that fail when a transaction has many
// recipients, for example by hanging up. It remembers a lower number of recipients for such a
// server. Otherwise each further attempt would fail in the same way, until the message expires.
type recipientLimits struct {
	mu     sync.Mutex
	byAddr map[string]recipientLimit // by the address of the server
}

type recipientLimit struct {
	recipients int
	until      time.Time
}

const (
	rcptLimitTime      = 24 * time.Hour // after a server has limited the recipients, or miscounted them
	lostReplyLimitTime = time.Hour      // after a connection was lost, for which there may be other reasons
	limitsKnown        = 10_000         // most servers in memory; beyond that, a random one is forgotten
	recipientsSafe     = 100            // in one transaction; every server must take so many (RFC 5321 §4.5.3.1.8)
)

// get returns how many recipients a transaction may have.
func (l *recipientLimits) get(addr string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if known, ok := l.byAddr[addr]; ok && time.Now().Before(known.until) {
		return known.recipients
	}
	return math.MaxInt
}

// set limits the recipients of the next transactions for a time. A lower limit stays.
func (l *recipientLimits) set(addr string, recipients int, life time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	known, ok := l.byAddr[addr]
	if ok && time.Now().Before(known.until) && known.recipients < recipients {
		return
	}
	if l.byAddr == nil {
		l.byAddr = make(map[string]recipientLimit)
	}
	for other := range l.byAddr {
		if len(l.byAddr) < limitsKnown {
			break
		}
		delete(l.byAddr, other)
	}
	l.byAddr[addr] = recipientLimit{recipients: recipients, until: time.Now().Add(life)}
}

// transactWithFallback is like transact, but does not believe the refusals of a transaction that has more recipients
// than every server must take. A server may state its limit with any code and text, and as late as after DATA or the
// final dot. So these recipients get a smaller transaction at once, unless the refusal is about their address.
func (d *delivery) transactWithFallback() (reusable bool, err error) {
	reusable, err = d.transact()
	if len(d.named) <= recipientsSafe {
		return reusable, err
	}
	for _, i := range d.named {
		if a := d.answers[i]; !isRefusal(a.Reply) || isAboutAddress(a.Reply) || a.Uncertain {
			continue
		}
		d.setAnswer(i, deliver.RecipientResult{})
		d.groupMax = recipientsSafe
		if !d.denied { // the recipient is tried again, unless this member may send nothing more
			reusable, err = false, errNewConnection
		}
	}
	return reusable, err
}

// sendFewer limits the next transactions with this server to a number of recipients, for the time life, if err shows
// that the server has closed the connection. It does nothing if that number is zero, or if we have closed the connection.
func (d *delivery) sendFewer(err error, recipients int, life time.Duration) {
	r, replied := serverReply(err)
	closedByServer := (!replied || isClosing(r)) && !errors.Is(err, net.ErrClosed)
	if recipients > 0 && closedByServer {
		d.limits.set(d.target.addr, recipients, life)
	}
}

// sendHalf is sendFewer for a connection that was lost after RCPT, when it is unknown how many recipients the server takes.
func (d *delivery) sendHalf(err error) { d.sendFewer(err, len(d.named)/2, lostReplyLimitTime) }

// sendSingly protects the next transactions from an LMTP server that has miscounted its replies. They have one
// recipient each, because a single reply is always clear.
func (d *delivery) sendSingly() {
	d.limits.set(d.target.addr, 1, rcptLimitTime)
	d.suspendPipelining()
}
