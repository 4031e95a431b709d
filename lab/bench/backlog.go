package bench

// Sending uniform mail to a server that accepts everything hides the delays
// that real queues suffer. The congested-queue benchmark therefore fills the
// queue with slow and undeliverable mail first, then measures how quickly
// normal mail gets through.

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

// Backlog describes the slow and undeliverable mail to queue before running a
// scenario. The zero value queues nothing.
type Backlog struct {
	DeadDomains int // unreachable domains, with one recipient each and ten per message
	Newsletter  int // messages that the next hop defers with 421
	SlowMail    int // messages to slowMailbox
	ListMail    int // messages with listMail.Recipients recipients each
}

// congestedMail is the realMail workload with a backlog.
var congestedMail = Scenario{
	Name: "bad", Title: "Congested queue",
	Messages: realMail.Messages, Sessions: realMail.Sessions, Size: realSizes, Recipients: 1, UseTLS: true,
	Backlog: Backlog{DeadDomains: 2000, Newsletter: 500, SlowMail: 100, ListMail: 3},
}

const (
	throttlingDomain = "provider.test" // the sink replies 421 to its recipients
	slowMailbox      = "slow@" + Domain
	slowMailboxDelay = 2 * time.Second // per delivery
	closedPort       = "1"             // unused loopback port, for the DNS resolver and dead domains' servers
)

func deadDomain(n int) string { return fmt.Sprintf("dead%d.test", n) }

// writeTransports writes a Postfix transport map for the backlog's domains, and
// returns the main.cf setting that enables it. Postfix can only use the host's
// resolver, so instead of making DNS fail, we route each dead domain to its own
// loopback address that refuses connections.
func (t Backlog) writeTransports(dir string, provider net.Addr) (string, error) {
	if t == (Backlog{}) {
		return "", nil
	}
	table := fmt.Appendf(nil, "%s smtp:%s\n", throttlingDomain, provider)
	for n := range t.DeadDomains {
		table = fmt.Appendf(table, "%s smtp:[127.1.%d.%d]:%s\n", deadDomain(n), n/250, 1+n%250, closedPort)
	}
	file := filepath.Join(dir, "transports")
	return "transport_maps = texthash:" + file + "\n", os.WriteFile(file, table, 0o644)
}

// send queues the backlog through relays. It sends to the dead domains first,
// and allows time for their first delivery attempts before sending the rest.
func (t Backlog) send(ctx context.Context, relays []string) error {
	if t == (Backlog{}) {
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
			l := sharedCorpus().generate(smallMail, n, nil)
			l.from, l.to, l.isUntimed = "news@"+Domain, nil, true
			for i := range recipients {
				l.to = append(l.to, address(n*recipients+i))
			}
			err = sessions[n%len(sessions)].sendTestMessage(l)
		}
	}
	sendEach(t.DeadDomains/10, 10, func(n int) string { return "carl@" + deadDomain(n) })
	for range 1 + t.DeadDomains/500 { // each call only waits a few seconds
		awaitQuiet(ctx)
	}
	sendEach(t.Newsletter, 1, func(n int) string { return fmt.Sprintf("reader%d@%s", n, throttlingDomain) })
	sendEach(t.SlowMail, 1, func(int) string { return slowMailbox })
	sendEach(t.ListMail, listMail.Recipients, func(n int) string { return fmt.Sprintf("user%d@%s", n%listMail.Recipients, Domain) })
	return err
}

// CongestionTable writes the results of CompareCongestion as a Markdown table.
func CongestionTable(w io.Writer, normal, congested []ScenarioResults) {
	fmt.Fprintln(w, "| System | Deliveries/s, normal | Deliveries/s, congested | Ratio | p99, normal (ms) | p99, congested (ms) |")
	fmt.Fprintln(w, "|---"+strings.Repeat("|--:", 5)+"|")
	p99 := func(run ScenarioRun) float64 { return ms(run.P99) }
	for i, g := range normal {
		b := congested[i]
		fmt.Fprintf(w, "| %s | %.0f | %.0f | **%.2f** | %.0f | %.0f |\n",
			g.System, g.median(g.result), b.median(b.result), b.ratio(g), g.median(p99), b.median(p99))
	}
}

// CompareCongestion runs the realistic workload on each system, first with an
// empty queue and then with a backlog. The servers have both an RSA and a P-256
// certificate.
func (p Plan) CompareCongestion(ctx context.Context) (normal, congested []ScenarioResults, err error) {
	normalMail := realMail
	normalMail.Title = "Realistic mail, RSA and P-256 certificates"
	results, err := p.Compare(ctx, []Key{RSA, P256}, normalMail, congestedMail)
	if err != nil {
		return nil, nil, err
	}
	return results[0], results[1], nil
}

const congestionText = `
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
