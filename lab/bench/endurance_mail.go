package bench

// "No message is lost" means that users find it, also after their mailbox server has died with mail that its replica
// lacks. This file has the senders and the mailboxes of an endurance run, and compares them.

import (
	"bytes"
	"context"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"
)

// fingerprint identifies a message in a mailbox. A message with other bytes, or in another mailbox, counts as lost.
type fingerprint struct {
	recipient string
	sum       [sha256.Size]byte
}

// replicationLag is the age at which a message has reached the other mailbox server.
const replicationLag = 10 * time.Second

// mailboxPair is two LMTP servers that replicate their mailboxes to each other.
type mailboxPair struct {
	servers [2]*sink

	mu       sync.Mutex
	accepted []fingerprint             // messages that got 250 from a member
	stored   map[fingerprint]time.Time // the mail that users see, with the time of its first delivery
	active   *sink                     // server that has stored the last message
	dropped  int                       // messages that were lost with a server
}

func newMailboxPair() (*mailboxPair, error) {
	p := &mailboxPair{stored: map[fingerprint]time.Time{}}
	for i := range p.servers {
		server, err := newStoringSink(p.store)
		if err != nil {
			return nil, err
		}
		p.servers[i] = server
	}
	return p, nil
}

func (p *mailboxPair) close() {
	for _, server := range p.servers {
		server.close()
	}
}

// store puts a message into a mailbox, and reports whether the server was able to.
func (p *mailboxPair) store(server *sink, recipient string, text []byte) bool {
	_, text, _ = bytes.Cut(text, []byte(dueField)) // the letter begins after the line with this field
	_, text, _ = bytes.Cut(text, []byte("\r\n"))
	f := fingerprint{recipient: recipient, sum: sha256.Sum256(text)}
	p.mu.Lock()
	defer p.mu.Unlock()
	if server.isDown.Load() {
		return false
	}
	if _, ok := p.stored[f]; !ok {
		p.stored[f] = time.Now()
	}
	p.active = server
	return true
}

// failActiveServer stops the active server, and removes the mail that it has not replicated. It returns the number of these messages.
func (p *mailboxPair) failActiveServer() (lost int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.active.isDown.Store(true)
	for f, at := range p.stored {
		if time.Since(at) < replicationLag {
			delete(p.stored, f)
			lost++
		}
	}
	p.dropped += lost
	return lost
}

// repairServer starts a failed server again as a replica, once the other server gets the mail. It reports whether both are up.
func (p *mailboxPair) repairServer() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.active == nil || p.active.isDown.Load() {
		return false
	}
	for _, server := range p.servers {
		server.isDown.Store(false)
	}
	return true
}

// audit is the result of comparing the mailboxes with the accepted messages.
type audit struct {
	Accepted int
	Dropped  int // lost with a mailbox server, so that mailraft had to send them again
	Lost     int // accepted, but not in the mailbox
}

// awaitMail waits until the mailboxes have all accepted messages, or the time is over.
func (p *mailboxPair) awaitMail(ctx context.Context, limit time.Duration) audit {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		if a := p.audit(); a.Lost == 0 || sleep(ctx, time.Second) != nil {
			return a
		}
	}
}

func (p *mailboxPair) audit() audit {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := audit{Accepted: len(p.accepted), Dropped: p.dropped}
	for _, f := range p.accepted {
		if _, ok := p.stored[f]; !ok {
			a.Lost++
		}
	}
	return a
}

// expect records that a member has accepted a letter with one recipient.
func (p *mailboxPair) expect(l letter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.accepted = append(p.accepted, fingerprint{recipient: l.to[0], sum: sha256.Sum256(l.text)})
}

// sendSteadily sends real mail at a fixed rate until stop is called. Like a mail server, it tries the next member after a failure.
func sendSteadily(ctx context.Context, targets []string, rate int, pair *mailboxPair) (stop func()) {
	const clients = 8 // so that a slow reply does not delay the next message
	ctx, cancel := context.WithCancel(ctx)
	var next atomic.Int64
	var running sync.WaitGroup
	began := time.Now()
	for range clients {
		running.Go(func() {
			var l letter
			for {
				n := int(next.Add(1))
				due := began.Add(time.Duration(n) * time.Second / time.Duration(rate))
				if sleep(ctx, time.Until(due)) != nil {
					return
				}
				l = sharedCorpus().writeLetter(realMail, n, l.text[:0])
				for target := n; sendOnNewConnection(ctx, targets[target%len(targets)], l) != nil; target++ {
					if sleep(ctx, 200*time.Millisecond) != nil {
						return
					}
				}
				pair.expect(l)
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func sendOnNewConnection(ctx context.Context, target string, l letter) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	session, err := realMail.connect(ctx, target)
	if err == nil {
		err = session.sendLetter(l)
	}
	if err == nil {
		_ = session.command("QUIT\r\n", "221") // the message is accepted already
	}
	session.Close() // also if STARTTLS has failed
	return err
}
