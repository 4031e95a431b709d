package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// This file provides the answers and the headline for a healthy cluster.
// Problems found during evaluation then override them with worse ones.

// singleDisk explains why mail isn't protected in a single-member cluster.
const singleDisk = "Accepted mail is on a single disk because the cluster has only one member."

// defaultAnswers returns the answers that apply if no problems are found.
func (e *evaluator) defaultAnswers() api.Answers {
	yes := func(text string) api.StatusAnswer {
		return api.StatusAnswer{Value: api.ValueOK, Short: "Yes", Text: text}
	}

	b := &e.Boundary
	a := api.Answers{
		Accepted:  yes(e.describeAccepted()),
		Delivered: yes(e.describeDelivered()),
		Protected: yes(fmt.Sprintf("Every message is on at least %s. The cluster can tolerate losing %d of %d members.",
			english.Plural(b.Holders, "member", ""), b.Tolerance, b.Voters)),
	}

	if e.domains.isEmpty {
		a.Accepted = awaitingDomains
	}
	if b.Voters == 1 { // evaluateMinVoters also adds a problem if min-voters is more than 1
		a.Protected = api.StatusAnswer{Value: api.ValueNone, Short: "No", Text: singleDisk}
	}
	return a
}

// healthyHeadline returns the headline for a cluster with no problems.
func healthyHeadline(st *api.Status) string {
	text := "Mail is flowing. "
	if st.Answers.Accepted.Value == awaitingDomains.Value {
		text = noDomains + " "
	}

	// Draining is deliberate, so it's worth mentioning but isn't a problem.
	anyDrained := false
	for _, m := range st.Members {
		if m.State == api.MemberDraining || m.State == api.MemberDrained {
			text += fmt.Sprintf("Member %s is %s. ", m.Name, m.State)
			anyDrained = true
		}
	}

	switch n := st.Boundary.Tolerance; {
	case n == 0 && anyDrained:
		text += "The cluster cannot tolerate losing another member. "
	case n == 1:
		text += "The cluster can tolerate losing any one member. "
	case n > 1:
		text += fmt.Sprintf("The cluster can tolerate losing any %d members. ", n)
	}

	return strings.TrimSpace(text + describeStorage(st))
}

// describeAccepted summarizes the volume of incoming mail and the members accepting it.
func (e *evaluator) describeAccepted() string {
	accepting, _ := e.partitionByAcceptance()
	where := "on " + english.WordSeries(accepting, "and") + "."
	if n := len(accepting); n > 2 && n == e.Boundary.Voters {
		where = fmt.Sprintf("on all %d members.", n)
	}

	rate := 0.0
	for _, in := range e.Flow.In {
		rate += in.Rate
	}

	if volume := describeVolume(rate, e.day.accepted, "message"); volume != "" {
		return volume + ", " + where
	}
	return "Accepting mail " + where
}

// partitionByAcceptance returns the names of the members that are accepting
// mail, and the members that should be but are failing a check. Members that
// are out of service or have probably failed appear in neither list.
func (e *evaluator) partitionByAcceptance() (accepting []string, rejecting []*api.MemberInfo) {
	// The local member's checks are in e.Checks. Other members report only one
	// failed check, in their MemberInfo.
	isQuorumInDoubt := e.anyMemberLostQuorum()
	ownCheckFails := slices.ContainsFunc(e.Checks, isFailed)

	for i := range e.Members {
		m := &e.Members[i]
		isSelf := m.ID == e.Member.ID
		// The local member's report says how long each of the others has been
		// failing to respond to it.
		unresponsiveFor := e.reports[e.Member.ID].Unanswered[m.ID].Std()

		switch {
		case !isVoter(m.Role):
			// A new member doesn't accept mail until it becomes a voter.
		case m.State != api.MemberUp:
			// Down, drained and removed members aren't expected to accept mail.
		case unresponsiveFor >= contactTimeout:
			// m has stopped responding to report requests. We allow for the
			// occasional miss, which may only mean that it's slow.
		case isQuorumInDoubt && !e.hasResponded(m):
			// A missing report during a loss of quorum suggests that m has failed.
		case m.Refusal != nil, isSelf && ownCheckFails:
			// For a witness, a failed check means that it can't store mail as a
			// stand-in.
			rejecting = append(rejecting, m)
		case m.Witness:
			// A witness has no SMTP clients.
		default:
			accepting = append(accepting, m.Name)
		}
	}
	return accepting, rejecting
}

// anyMemberLostQuorum reports whether any member, including the local one, is
// failing its quorum check.
func (e *evaluator) anyMemberLostQuorum() bool {
	isQuorumFailure := func(c api.Check) bool { return c.Name == api.CheckQuorum && !c.OK }
	lostQuorum := func(m api.MemberInfo) bool { return m.Refusal != nil && isQuorumFailure(*m.Refusal) }
	return slices.ContainsFunc(e.Checks, isQuorumFailure) || slices.ContainsFunc(e.Members, lostQuorum)
}

func isFailed(c api.Check) bool { return !c.OK }

// describeDelivered summarizes the volume of deliveries and the state of the queue.
func (e *evaluator) describeDelivered() (text string) {
	rate := 0.0
	for _, out := range e.Flow.Out {
		rate += out.Rate
	}
	if volume := describeVolume(rate, e.day.delivered, "delivery"); volume != "" {
		text = volume + ". "
	}

	if e.Queue.Truncated { // the queue was too long to count in full
		text += "At least "
	}
	switch q := &e.Queue; {
	case q.Messages == 0:
		return text + "The queue is empty."
	case q.Deferred == 0:
		return text + countMessages(q.Messages, "is", "are") + " in the queue."
	default:
		return text + countMessages(q.Deferred, "is", "are") + " deferred."
	}
}

// countMessages formats a message count followed by the matching verb form,
// such as "2 messages are".
func countMessages(n int, singular, plural string) string {
	return english.Plural(n, "message", "") + " " + english.PluralWord(n, singular, plural)
}

// describeVolume formats traffic as a rate per second if the cluster is busy,
// and as a 24-hour total otherwise. It returns "" if there's nothing to report.
func describeVolume(perSecond float64, lastDay uint64, noun string) string {
	switch {
	case perSecond >= api.BusyRate:
		return formatRate(perSecond) + " " + english.PluralWord(2, noun, "") + " per second"
	case lastDay > 0:
		return "At least " + humanize.Comma(int64(lastDay)) + " " + english.PluralWord(int(lastDay), noun, "") + " in 24 hours"
	}
	return ""
}

// formatRate formats rates below 10 with one decimal place, and higher rates as
// whole numbers.
func formatRate(perSecond float64) string {
	if perSecond >= 10 {
		return humanize.Comma(int64(perSecond + 0.5))
	}
	return fmt.Sprintf("%.1f", perSecond)
}
