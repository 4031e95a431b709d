// Package refusals counts the mail that a boundary refuses. A client that retries at another member hides an outage,
// so this client sends each message once.
package refusals

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/internal/ledger"
)

// Count says how much mail was refused. A message counts as refused if it got no 250, for whatever reason.
type Count struct {
	Sent    int
	Refused int
	Rounds  int // in each round, every server got one message
	Outages int // rounds in which no server accepted its message
}

func (c Count) String() string {
	return fmt.Sprintf("without retries, %d of %d messages were not accepted; no member accepted mail for %d of %d seconds",
		c.Refused, c.Sent, c.Outages, c.Rounds)
}

// Client sends messages to all servers. It records them in a ledger, so that the audit also finds those that get lost.
type Client struct {
	sender  *ledger.Sender
	servers []string
	last    atomic.Int64 // number of the last message
}

// NewClient returns a client for the SMTP addresses in servers.
func NewClient(l *ledger.Ledger, servers []string) *Client {
	return &Client{servers: servers, sender: &ledger.Sender{
		Ledger:    l,
		From:      "sender@example.org",
		Timeout:   45 * time.Second, // longer than commit-timeout
		Recipient: func(int) string { return "user0@example.test" },
		Size:      func(int) int { return 1000 },
	}}
}

// Run begins a round each second until ctx ends, also if earlier messages have no reply yet.
func (c *Client) Run(ctx context.Context) (count Count) {
	var mu sync.Mutex
	var rounds sync.WaitGroup
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			rounds.Wait()
			return count
		}
		rounds.Go(func() {
			refused, _ := c.SendRound(context.WithoutCancel(ctx))
			mu.Lock()
			defer mu.Unlock()
			count.Rounds++
			count.Sent += len(c.servers)
			count.Refused += refused
			if refused == len(c.servers) {
				count.Outages++
			}
		})
	}
}

// SendRound sends one message to each server. It returns how many of them were refused, and why.
func (c *Client) SendRound(ctx context.Context) (refused int, reasons error) {
	errs := make([]error, len(c.servers))
	var sending sync.WaitGroup
	for i, server := range c.servers {
		sending.Go(func() { _, errs[i] = c.sender.SendOnce(ctx, server, int(c.last.Add(1))) })
	}
	sending.Wait()
	for i, err := range errs {
		if err != nil {
			refused++
			reasons = errors.Join(reasons, fmt.Errorf("%s: %w", c.servers[i], err))
		}
	}
	return refused, reasons
}
