package bench

// This file presents the results of the relay workloads.

import (
	"fmt"
	"io"
	"strings"
)

// RelayTable writes the results of Compare for relay workloads as a Markdown
// table. Each row has the ratios of the last system to that row's.
func RelayTable(w io.Writer, results [][]ScenarioResults) {
	accepted := func(run ScenarioRun) float64 { return run.Accepted }
	cpu := func(run ScenarioRun) float64 { return ms(run.CPU) }
	busiest := func(run ScenarioRun) float64 { return ms(run.Busiest) }

	fmt.Fprintln(w, "| Workload | System | Delivered/s (range) | Ratio | Accepted/s | Ratio | CPU per message (ms) | Busiest server (ms) |")
	fmt.Fprintln(w, "|---|---"+strings.Repeat("|--:", 6)+"|")
	for _, systems := range results {
		last := systems[len(systems)-1]
		title := last.Scenario.Title
		for _, l := range systems {
			var deliveredRatio, acceptedRatio string
			if l.System != last.System {
				deliveredRatio = fmt.Sprintf("**%.2f**", last.ratio(l))
				acceptedRatio = fmt.Sprintf("%.2f", last.ratioOf(accepted, l))
			}
			mid, low, high := l.spread()
			fmt.Fprintf(w, "| %s | %s | %.0f (%.0f to %.0f) | %s | %.0f | %s | %.1f | %.1f |\n",
				title, l.System, mid, low, high, deliveredRatio, l.median(accepted), acceptedRatio, l.median(cpu), l.median(busiest))
			title = ""
		}
	}
}

// relaySection returns the relay's section of the benchmark page.
func (r report) relaySection() string {
	var w strings.Builder
	fmt.Fprintf(&w, relayText, providerRoundTrip)
	RelayTable(&w, r.relayed)
	w.WriteString(busyWarning(r.relayed))
	fmt.Fprintf(&w, relayMethodText, relayTime, applicationRate)
	return w.String()
}

const (
	relayText = `
## Relaying

In these workloads, applications log in to a [relay](../queue/relay.md) and send 10 KB messages, which go on to a smart host ` +
		`with a round trip of %s. Postfix checks passwords through Dovecot, and runs in two configurations:

- **Same hash** has mailraft's argon2id password hash and the default delivery settings, so it opens a connection to the smart ` +
		`host for each message.
- **Tuned** has salted SHA-256, which is much cheaper both to check and to crack. It also has ´smtp_tls_connection_reuse´, and ` +
		`keeps idle connections for 30 seconds.

Each ratio is mailraft's rate divided by that of the Postfix in the same row. *Delivered* is timed until the smart host has the ` +
		`last message, and *accepted* until the clients are done. CPU time is the total for three members, or for Postfix and Dovecot. ` +
		`The last column is the busiest member's share, which is what one host would need if each member had its own.

`
	relayMethodText = `
- **Clients** send for %s, and behave like PHP's and Python's libraries: they don't pipeline or resume TLS sessions, and they ` +
		`leave Nagle's algorithm on. They write each message in one piece. We've also [timed the real ` +
		`libraries](measurements.md#smtp-sessions-of-real-applications).
- **Connections** rotate through the members, except that the single connection goes to a follower. Both systems have a ` +
		`2048-bit RSA certificate. Every application has logged in to every member before the clock starts, so mailraft has cached ` +
		`its password.
- **The smart host** requires STARTTLS and a login, offers pipelining, and has a certificate that both systems verify. By ` +
		`default, Postfix opens up to 20 connections to it, and so does each member.
- **The ten applications** share 20 clients, which log in for each message. mailraft signs their mail with a 2048-bit RSA key, ` +
		`and limits each of them to ´%s´. They never reach that rate, so the result only includes the cost of enforcing it. ` +
		`**Postfix neither signs nor limits this mail**, since it would need a milter and a policy server.
- **mailraft's CPU time** includes expiring the mail, and a few idle seconds while we wait for that.
`
)
