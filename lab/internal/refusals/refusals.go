// Package refusals measures how often a cluster fails to accept mail. An
// ordinary client hides outages by retrying on another member, so this
// package's [Client] makes just one attempt per message.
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

// Count summarizes a call to [Client.Run]. A message counts as rejected if it
// didn't get a 250 reply for any reason, including a timeout or connection
// failure.
type Count struct {
	Sent     int
	Rejected int
	Rounds   int // each round sends one message to every server
	Outages  int // rounds in which no server accepted its message
}

func (c Count) String() string {
	return fmt.Sprintf("without retries, %d of %d messages were not accepted; no member accepted mail for %d of %d seconds",
		c.Rejected, c.Sent, c.Outages, c.Rounds)
}

// A Client sends messages to every server without retrying. It records them in
// a ledger, so that the ledger's audit will catch any that are accepted and
// then lost.
type Client struct {
	sender  *ledger.Sender
	servers []string
	last    atomic.Int64 // number of the most recent message
}

// NewClient returns a Client that sends to the SMTP addresses in servers and
// records its messages in l.
func NewClient(l *ledger.Ledger, servers []string) *Client {
	return &Client{servers: servers, sender: &ledger.Sender{
		Ledger:    l,
		From:      "sender@example.org",
		Timeout:   45 * time.Second, // must exceed commit-timeout
		Recipient: func(int) string { return "user0@example.test" },
		Size:      func(int) int { return 1000 },
	}}
}

// Run starts a round every second, even if earlier rounds are still waiting for
// replies. When ctx is canceled, it waits for outstanding rounds and returns
// the totals.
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
			rejected, _ := c.SendRound(context.WithoutCancel(ctx))
			mu.Lock()
			defer mu.Unlock()
			count.Rounds++
			count.Sent += len(c.servers)
			count.Rejected += rejected
			if rejected == len(c.servers) {
				count.Outages++
			}
		})
	}
}

// SendRound sends one message to each server concurrently. It returns the
// number of messages that weren't accepted, and their joined errors.
func (c *Client) SendRound(ctx context.Context) (rejected int, reasons error) {
	errs := make([]error, len(c.servers))
	var sending sync.WaitGroup
	for i, server := range c.servers {
		sending.Go(func() { _, errs[i] = c.sender.SendOnce(ctx, server, int(c.last.Add(1))) })
	}
	sending.Wait()
	for i, err := range errs {
		if err != nil {
			rejected++
			reasons = errors.Join(reasons, fmt.Errorf("%s: %w", c.servers[i], err))
		}
	}
	return rejected, reasons
}
