package status

import (
	"fmt"
	"slices"
	"strings"

	"mailraft/admin/api"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
)

// singleDisk explains why the mail of a boundary with one member is not protected.
const singleDisk = "Accepted mail is on a single disk, because the boundary has one member."

// describeAnswers returns the answers to the three questions of the status (is mail accepted, delivered, protected?)
// that hold if nothing is wrong. Each problem that is found later may replace them with worse answers. Tolerance is how
// many more voters may fail.
func (j *judgement) describeAnswers() api.Answers {
	yes := func(text string) api.StatusAnswer {
		return api.StatusAnswer{Value: api.ValueOK, Short: "Yes", Text: text}
	}

	b := &j.Boundary
	a := api.Answers{
		Accepted:  yes(j.describeAccepted()),
		Delivered: yes(j.describeDelivered()),
		Protected: yes(fmt.Sprintf("Every message is on at least %s. %d of %d members may fail.",
			english.Plural(b.Holders, "member", ""), b.Tolerance, b.Voters)),
	}

	if b.Voters == 1 { // if min-voters asks for more, judgeQuorum also reports a problem
		a.Protected = api.StatusAnswer{Value: api.ValueNone, Short: "No", Text: singleDisk}
	}
	return a
}

// describeHealthy returns the headline if nothing is wrong.
func describeHealthy(st *api.Status) string {
	text := "Mail flows. "
	isAnyDrained := false
	for _, m := range st.Members {
		if m.State == api.MemberDraining || m.State == api.MemberDrained {
			text += fmt.Sprintf("Member %s is %s. ", m.Name, m.State)
			isAnyDrained = true
		}
	}

	switch n := st.Boundary.Tolerance; {
	case n == 0 && isAnyDrained:
		text += "No other member may fail. "
	case n == 1:
		text += "Any one member may fail. "
	case n > 1:
		text += fmt.Sprintf("Any %d members may fail. ", n)
	}

	return strings.TrimSpace(text + describeStorage(st))
}

// describeAccepted says which members accept mail, and how much.
func (j *judgement) describeAccepted() string {
	accepting, _ := j.findAccepting()
	on := "on " + english.WordSeries(accepting, "and") + "."
	if n := len(accepting); n > 2 && n == j.Boundary.Voters {
		on = fmt.Sprintf("on all %d members.", n)
	}

	rate := 0.0
	for _, in := range j.Flow.In {
		rate += in.Rate
	}

	if amount := describeAmount(rate, j.day.accepted, "message"); amount != "" {
		return amount + ", " + on
	}
	return "Mail is accepted " + on
}

// findAccepting returns the names of the voters that accept mail, and the running voters that refuse mail.
// A witness never accepts mail. It counts as refusing if it cannot stand in.
//
// A member that has sent no report may only be slow, so it counts as accepting. But if it stays silent, or if
// another member has no quorum at the same time, the silent member has probably failed, and is in neither list.
func (j *judgement) findAccepting() (accepting []string, refusing []*api.MemberInfo) {
	lacksQuorum := func(c api.Check) bool { return c.Name == api.CheckQuorum && !c.OK }
	noQuorum := slices.ContainsFunc(j.Checks, lacksQuorum) ||
		slices.ContainsFunc(j.Members, func(m api.MemberInfo) bool { return m.Refusal != nil && lacksQuorum(*m.Refusal) })

	for i := range j.Members {
		m := &j.Members[i]
		isSelf := m.ID == j.Member.ID
		staysSilent := j.reports[j.Member.ID].Unanswered[m.ID].Std() >= contactMax
		switch {
		case m.Role == api.RoleNonVoter, m.State != api.MemberUp, noQuorum && !j.hasReplied(m), staysSilent:
			// in neither list
		case m.Refusal != nil, isSelf && slices.ContainsFunc(j.Checks, isFailed):
			refusing = append(refusing, m)
		case !m.Witness:
			accepting = append(accepting, m.Name)
		}
	}
	return accepting, refusing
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

	if j.Queue.Truncated {
		text += "At least "
	}
	switch q := &j.Queue; {
	case q.Messages == 0:
		return text + "No message waits."
	case q.Deferred == 0:
		return text + countMessages(q.Messages, "is", "are") + " in the queue."
	default:
		return text + countMessages(q.Deferred, "waits", "wait") + " for another attempt."
	}
}

// countMessages returns the subject and the verb of a sentence, such as "2 messages wait".
func countMessages(n int, singular, plural string) string {
	return english.Plural(n, "message", "") + " " + english.PluralWord(n, singular, plural)
}

// describeAmount says how much mail there is, in the unit that suits the traffic. It returns "" if there is none.
func describeAmount(perSecond float64, lastDay uint64, noun string) string {
	switch {
	case perSecond >= api.BusyRate:
		return formatRate(perSecond) + " " + english.PluralWord(2, noun, "") + " a second"
	case lastDay > 0:
		return humanize.Comma(int64(lastDay)) + " " + english.PluralWord(int(lastDay), noun, "") + " in 24 hours"
	}
	return ""
}

func formatRate(perSecond float64) string {
	if perSecond >= 10 {
		return humanize.Comma(int64(perSecond + 0.5))
	}
	return fmt.Sprintf("%.1f", perSecond)
}
