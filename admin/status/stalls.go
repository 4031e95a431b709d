package status

import (
	"fmt"
	"slices"

	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file reports next hops where mail keeps failing and none leaves, whatever
// the replies say (see tables.HopRecord). The domains that we deliver to by MX
// lookup count as one next hop, which stalls if port 25 is blocked or our address
// is on a blocklist.

var inspectOutbound = advise("See each domain's last error", listQueues).
	withEffect("If connections fail, check DNS and deliver.source-address, and whether a firewall or your provider blocks port 25.")

// stalledHop is a stall that has lasted long enough to report.
type stalledHop struct {
	tables.Stall
	nextHop directory.Addr
}

func findStalledHops(v *tables.View, now mail.Time) (hops []stalledHop) {
	for h := range v.AllHopRecords() {
		for _, s := range v.Stalls(h) {
			limit := maxUnusable
			switch {
			case h.NextHop == directory.AnyMX:
				limit = stuckAge
			case s.Member != nil:
				limit = maxBriefOutage
			}
			if now.Sub(s.Since) >= limit {
				hops = append(hops, stalledHop{Stall: s, nextHop: h.NextHop})
			}
		}
	}
	return hops
}

// evaluateStalls reports the stalled next hops. It must follow the checks that
// can name a more specific cause.
func (e *evaluator) evaluateStalls() {
	for _, s := range e.stalledHops {
		if slices.ContainsFunc(e.problems, func(p problem) bool { return p.stoppedHop == s.nextHop }) {
			continue
		}

		key, name := "no mail is being delivered to "+describeHop(s.nextHop), describeHop(s.nextHop)
		p := problem{
			headline: fmt.Sprintf("No mail has been delivered to %s for %s: %s", name, e.formatAge(s.Since), s.Reply.String()),
			fixes:    adviseForHop(s.nextHop),

			stoppedHop:   s.nextHop,
			stoppedSince: s.Since,
		}
		if s.Member != nil {
			key = fmt.Sprintf("%s: %s is not accepting mail from this member, although it does from others", s.Member.Name, name)
			if e.hasProblem(unusableKey(s.Member.Name, s.nextHop.Queue())) {
				continue
			}
			p = problem{fixes: p.fixes, delivery: answerPartly("not all", s.Since, sentence(key))}
		}
		p.key, p.text = key, key+": "+s.Reply.String()
		e.add(p)
	}
}

func (e *evaluator) hasProblem(key string) bool {
	return slices.ContainsFunc(e.problems, func(p problem) bool { return p.key == key })
}

func describeHop(nextHop directory.Addr) string {
	if nextHop == directory.AnyMX {
		return "other domains"
	}
	return nextHop.String()
}

func adviseForHop(nextHop directory.Addr) []fix {
	if nextHop == directory.AnyMX {
		return []fix{inspectOutbound}
	}
	return []fix{inspectQueues, advise("Once you have fixed the cause, retry delivery", "mailraft queue retry", nextHop.String())}
}
