package bench

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
)

const summaryText = "With three members and the load generator sharing %d CPU cores, mailraft " +
	"[delivers](docs/development/benchmarks.md) **%.0f messages per second** of realistic incoming mail, %.2f times as many as " +
	"single-disk Postfix. As a relay for %d clients that log in for each message, it's **%.1f times** as fast as Postfix with " +
	"the same password hash, and %.1f times as fast as a tuned one. At worst, it has **%.2f times** Postfix's speed (%s). " +
	"It resumes accepting mail **%.1f s** after the leader is killed."

// summary returns the README's paragraph on throughput and failover time.
func (r report) summary() string {
	postfix, incoming := r.resultsFor(realMail)
	systems := r.relayed[slices.Index(relayScenarios, busyRelay)]
	sameHash, tuned, relay := systems[0], systems[1], systems[2]
	worst := r.worstResult()

	return fmt.Sprintf(summaryText, runtime.NumCPU(), incoming.median(incoming.result), incoming.ratio(postfix),
		busyRelay.Sessions, relay.ratio(sameHash), relay.ratio(tuned), worst.speed, worst.title, r.figures.Accepts.Seconds())
}

// worstResult returns the comparison in which mailraft is furthest behind Postfix.
func (r report) worstResult() bar {
	bars := r.bars()
	for _, systems := range r.relayed {
		relay := systems[len(systems)-1]
		for _, postfix := range systems[:len(systems)-1] {
			bars = append(bars, bar{title: relay.Scenario.Title + ", against " + postfix.System, speed: relay.ratio(postfix)})
		}
	}
	return slices.MinFunc(bars, func(a, b bar) int { return cmp.Compare(a.speed, b.speed) })
}
