package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// The status answers three questions: is mail accepted, is it delivered, and is it protected against the loss of a disk?
// This file words the answers and the headline of a healthy boundary. Each problem that is found later may replace an
// answer by a worse one (see judge.go).

// singleDisk explains why the mail of a boundary with one member is not protected.
const singleDisk = "Accepted mail is on a single disk because the cluster has only one member."

// describeAnswers returns the answers that hold if nothing is wrong.
func (j *judgement) describeAnswers() api.Answers {
	yes := func(text string) api.StatusAnswer {
		return api.StatusAnswer{Value: api.ValueOK, Short: "Yes", Text: text}
	}

	// Holders is the number of disks that have each message, and Tolerance the number of members that may still fail.
	b := &j.Boundary
	a := api.Answers{
		Accepted:  yes(j.describeAccepted()),
		Delivered: yes(j.describeDelivered()),
		Protected: yes(fmt.Sprintf("Every message is on at least %s. The cluster can tolerate losing %d of %d members.",
			english.Plural(b.Holders, "member", ""), b.Tolerance, b.Voters)),
	}

	if b.Voters == 1 { // if min-voters asks for more, judgeQuorum also reports a problem
		a.Protected = api.StatusAnswer{Value: api.ValueNone, Short: "No", Text: singleDisk}
	}
	return a
}

// describeHealthy returns the headline if nothing is wrong.
func describeHealthy(st *api.Status) string {
	text := "Mail is flowing. "

	// A drained member was taken out of service on purpose. That is no fault, but the headline mentions it.
	isAnyDrained := false
	for _, m := range st.Members {
		if m.State == api.MemberDraining || m.State == api.MemberDrained {
			text += fmt.Sprintf("Member %s is %s. ", m.Name, m.State)
			isAnyDrained = true
		}
	}

	switch n := st.Boundary.Tolerance; {
	case n == 0 && isAnyDrained:
		text += "The cluster cannot tolerate losing another member. "
	case n == 1:
		text += "The cluster can tolerate losing any one member. "
	case n > 1:
		text += fmt.Sprintf("The cluster can tolerate losing any %d members. ", n)
	}

	return strings.TrimSpace(text + describeStorage(st))
}

// describeAccepted says which members accept mail, and how much.
func (j *judgement) describeAccepted() string {
	accepting, _ := j.findAccepting()
	where := "on " + english.WordSeries(accepting, "and") + "."
	if n := len(accepting); n > 2 && n == j.Boundary.Voters {
		where = fmt.Sprintf("on all %d members.", n)
	}

	rate := 0.0
	for _, in := range j.Flow.In {
		rate += in.Rate
	}

	if amount := describeAmount(rate, j.day.accepted, "message"); amount != "" {
		return amount + ", " + where
	}
	return "Accepting mail " + where
}

// findAccepting returns the names of the members that accept mail, and the members that should accept mail but refuse it.
// Members that are out of service, or that have probably failed, are in neither list.
func (j *judgement) findAccepting() (accepting []string, refusing []*api.MemberInfo) {
	// j.Member is the member that makes the status, and j.Checks are its own checks. The other members report only one failed
	// check, as their Refusal.
	isQuorumInDoubt := j.anyMemberLacksQuorum()
	ownCheckFails := slices.ContainsFunc(j.Checks, isFailed)

	for i := range j.Members {
		m := &j.Members[i]
		isSelf := m.ID == j.Member.ID
		unansweredFor := j.reports[j.Member.ID].Unanswered[m.ID].Std()

		switch {
		case !isVoter(m.Role):
			// A new member accepts mail only after it has got its vote.
		case m.State != api.MemberUp:
			// The member is down, drained or removed, so it is not expected to accept mail.
		case unansweredFor >= contactMax:
			// m has not answered our requests for its report for too long. After a single miss, it may only be slow.
		case isQuorumInDoubt && !j.hasReplied(m):
			// A missing report together with a missing quorum means that the member has probably failed.
		case m.Refusal != nil, isSelf && ownCheckFails:
			// This includes a witness that could not store mail in place of a failed member.
			refusing = append(refusing, m)
		case m.Witness:
			// A witness votes, but has no SMTP clients.
		default:
			accepting = append(accepting, m.Name)
		}
	}
	return accepting, refusing
}

// anyMemberLacksQuorum reports whether this member or another one refuses mail because it has no contact to a majority.
func (j *judgement) anyMemberLacksQuorum() bool {
	lacksQuorum := func(c api.Check) bool { return c.Name == api.CheckQuorum && !c.OK }
	refusesForQuorum := func(m api.MemberInfo) bool { return m.Refusal != nil && lacksQuorum(*m.Refusal) }
	return slices.ContainsFunc(j.Checks, lacksQuorum) || slices.ContainsFunc(j.Members, refusesForQuorum)
}

func isFailed(c api.Check) bool { return !c.OK }

// describeDelivered says how much mail is delivered, and how much waits.
func (j *judgement) describeDelivered() (text string) {
	rate := 0.0
	for _, out := range j.Flow.Out {
		rate += out.Rate
	}
	if amount := describeAmount(rate, j.day.delivered, "delivery"); amount != "" {
		text = amount + ". "
	}

	if j.Queue.Truncated { // only the beginning of a very long queue was counted
		text += "At least "
	}
	switch q := &j.Queue; {
	case q.Messages == 0:
		return text + "The queue is empty."
	case q.Deferred == 0:
		return text + countMessages(q.Messages, "is", "are") + " in the queue."
	default:
		return text + countMessages(q.Deferred, "is", "are") + " deferred."
	}
}

// countMessages returns the subject and the verb of a sentence, such as "2 messages are".
func countMessages(n int, singular, plural string) string {
	return english.Plural(n, "message", "") + " " + english.PluralWord(n, singular, plural)
}

// describeAmount says how much mail there is, in the unit that suits the traffic. It returns "" if there is none.
func describeAmount(perSecond float64, lastDay uint64, noun string) string {
	switch {
	case perSecond >= api.BusyRate:
		return formatRate(perSecond) + " " + english.PluralWord(2, noun, "") + " per second"
	case lastDay > 0:
		return humanize.Comma(int64(lastDay)) + " " + english.PluralWord(int(lastDay), noun, "") + " in 24 hours"
	}
	return ""
}

// formatRate returns a rate with one decimal, or from 10 on as a whole number.
func formatRate(perSecond float64) string {
	if perSecond >= 10 {
		return humanize.Comma(int64(perSecond + 0.5))
	}
	return fmt.Sprintf("%.1f", perSecond)
}
