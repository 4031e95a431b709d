package bench

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"time"
)

// extras has the results of the additional benchmarks: slow disks and relaying.
type extras struct {
	slow   []Row
	relays []Relay
}

// extrasCell is the load of the additional benchmarks.
var extrasCell = Cell{Size: 10 << 10, Sessions: 50}

const (
	slowTime      = 2 * time.Millisecond
	slowRounds    = 3
	relayMessages = 5000
	relayRounds   = 3
)

// extras runs the additional benchmarks. If one fails, the others still run.
func (p Plan) extras(ctx context.Context) (b extras, missing gaps) {
	fmt.Fprintln(p.Out, "with slow syncs")
	slow := p
	slow.after = nil
	slow.SyncTime = slowTime
	slow.Rounds = slowRounds
	slow.Cells = []Cell{extrasCell, {Size: 10 << 10, Sessions: 1}}
	slow.Dir = filepath.Join(p.Dir, "slow")
	var errs []error
	b.slow, errs = slow.Run(ctx)
	missing.add("with slow syncs", errs...)
	fmt.Fprintln(p.Out, "relaying")
	relay := p
	relay.Rounds = relayRounds
	var err error
	b.relays, err = relay.Relays(ctx, relayMessages, extrasCell)
	missing.add("relaying", err)
	return b, missing
}

// write writes the results, without those that are missing.
func (b extras) write(w io.Writer) {
	if hasResults(b.slow) {
		fmt.Fprintf(w, "\n## With %s added to every sync\n\nstrace delays each sync of all systems. %d rounds.\n\n", slowTime, slowRounds)
		Table(w, b.slow)
	}
	if len(b.relays) > 0 {
		b.writeRelays(w)
	}
}

func (b extras) writeRelays(w io.Writer) {
	fmt.Fprintf(w, "\n## Relaying\n\n%d messages of %s are sent in %d sessions to each system, which relays them to Postfix's smtp-sink. The systems take turns in %d rounds.\n\n",
		relayMessages, sizeText(extrasCell.Size), extrasCell.Sessions, relayRounds)
	fmt.Fprintf(w, "| system | accepted, msg/s | relayed, msg/s |\n|---|---|---|\n")
	for _, name := range []string{"Postfix", "mailraft"} {
		var taken, passed []float64
		for _, r := range b.relays {
			if r.System == name {
				taken, passed = append(taken, float64(r.Messages)/r.Accepted.Seconds()), append(passed, r.Rate())
			}
		}
		if len(taken) > 0 {
			fmt.Fprintf(w, "| %s | %.0f | %.0f |\n", name, median(taken), median(passed))
		}
	}
	if len(b.relays) > 1 {
		fmt.Fprintf(w, "\nmailraft relays %.2f times as fast as Postfix (median of the rounds).\n", RelayRatio(b.relays))
	}
}
