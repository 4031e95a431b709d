package bench

// Uniform mail to a server that always says yes hides what delays mail in real queues. So this file fills the queue of a
// system with mail that cannot be delivered quickly, before the healthy mail of a scenario is measured.

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Trouble is what else the queue has during a scenario.
type Trouble struct {
	DeadDomains int // with one recipient each, ten in a message
	Newsletter  int // messages that a next hop refuses with 421
	SlowMail    int // messages for slowMailbox
	ListMail    int // messages to listMail.Recipients mailboxes
}

// badDay is the scenario of the second table.
var badDay = Scenario{
	Name: "bad", Title: "Congested queue",
	Messages: realMail.Messages, Sessions: realMail.Sessions, Size: realSizes, Recipients: 1, IsSecure: true,
	Trouble: Trouble{DeadDomains: 2000, Newsletter: 500, SlowMail: 100, ListMail: 3},
}

const (
	throttlingDomain = "provider.test" // the sink answers 421 to its recipients
	slowMailbox      = "slow@" + Domain
	slowMailboxTime  = 2 * time.Second // for each message
	closedPort       = "1"             // on loopback, for the resolver and the servers of dead domains
)

func deadDomain(n int) string { return fmt.Sprintf("dead%d.test", n) }

// writeTransports writes the routes of Postfix for this trouble, and returns the lines of main.cf that use them. Postfix can
// use only the resolver of the host, so each dead domain gets a loopback address of its own, which refuses connections.
func (t Trouble) writeTransports(dir string, provider net.Addr) (string, error) {
	if t == (Trouble{}) {
		return "", nil
	}
	table := fmt.Appendf(nil, "%s smtp:%s\n", throttlingDomain, provider)
	for n := range t.DeadDomains {
		table = fmt.Appendf(table, "%s smtp:[127.1.%d.%d]:%s\n", deadDomain(n), n/250, 1+n%250, closedPort)
	}
	file := filepath.Join(dir, "transports")
	return "transport_maps = texthash:" + file + "\n", os.WriteFile(file, table, 0o644)
}

// send queues the mail. The dead domains have had their first attempt when the rest is sent.
func (t Trouble) send(ctx context.Context, relays []string) error {
	if t == (Trouble{}) {
		return nil
	}
	var sessions []*Session
	for _, relay := range relays {
		session, err := Dial(ctx, relay)
		if err != nil {
			return err
		}
		defer session.Close()
		sessions = append(sessions, session)
	}
	var err error
	sendEach := func(messages, recipients int, address func(n int) string) {
		for n := 0; n < messages && err == nil; n++ {
			l := sharedCorpus().writeLetter(smallMail, n, nil)
			l.from, l.to, l.isUntimed = "news@"+Domain, nil, true
			for i := range recipients {
				l.to = append(l.to, address(n*recipients+i))
			}
			err = sessions[n%len(sessions)].sendLetter(l)
		}
	}
	sendEach(t.DeadDomains/10, 10, func(n int) string { return "carl@" + deadDomain(n) })
	for range 1 + t.DeadDomains/500 { // each call gives up after a few seconds
		awaitCalm(ctx)
	}
	sendEach(t.Newsletter, 1, func(n int) string { return fmt.Sprintf("reader%d@%s", n, throttlingDomain) })
	sendEach(t.SlowMail, 1, func(int) string { return slowMailbox })
	sendEach(t.ListMail, listMail.Recipients, func(n int) string { return fmt.Sprintf("user%d@%s", n%listMail.Recipients, Domain) })
	return err
}

// BadDayTable writes the results of each system on a good and on a bad day as a Markdown table.
func BadDayTable(w io.Writer, good, bad []Lives) {
	fmt.Fprintln(w, "| System | Deliveries/s, normal | Deliveries/s, congested | Ratio | p99, normal (ms) | p99, congested (ms) |")
	fmt.Fprintln(w, "|---"+strings.Repeat("|--:", 5)+"|")
	p99 := func(run Life) float64 { return ms(run.P99) }
	for i, g := range good {
		b := bad[i]
		fmt.Fprintf(w, "| %s | %.0f | %.0f | **%.2f** | %.0f | %.0f |\n",
			g.System, g.median(g.result), b.median(b.result), b.ratio(g), g.median(p99), b.median(p99))
	}
}

// CompareDays runs real mail with both certificates, first alone and then on a bad day.
func (p Plan) CompareDays(ctx context.Context) (good, bad []Lives, err error) {
	goodDay := realMail
	goodDay.Title = "Realistic mail, RSA and P-256 certificates"
	results, err := p.Compare(ctx, []Key{RSA, P256}, goodDay, badDay)
	if err != nil {
		return nil, nil, err
	}
	return results[0], results[1], nil
}

const badDayText = `
## Delivery with a congested queue

This test measures how much a backlog slows down other mail. It repeats the realistic workload, with both certificates, after ` +
	`filling the queue with:

- Mail for %d unreachable domains. For Postfix, connections to these domains are refused; for mailraft, the DNS queries are.
- %d newsletter messages that the next hop rate-limits.
- %d messages for a slow mailbox that takes %s per delivery.
- %d messages with 1,000 recipients each.

The backlog itself isn't counted in the results. Here the ratio compares each system's congested throughput with its own ` +
	`normal throughput. The 99th percentile latency (p99) is measured from the end of ´DATA´ until the message reaches the mailbox ` +
	`server.

`
