package console

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// step is one of the first steps of a new boundary. Until the boundary has accepted mail, the overview has no mail
// to show. It then guides the administrator through the setup, and ticks off each step that the status shows as done.
type step struct {
	Title, Text string
	Done        bool
	Next        bool // the first step that is not done
	Commands    []api.Action
}

// findSteps returns the first steps of a boundary, or nil if it has seen mail and is open, which means that enough
// members have joined to accept mail.
func findSteps(st *api.Status, seenMail bool) []step {
	if st.Boundary.Opened && seenMail {
		return nil
	}

	self := st.Self()
	steps := []step{{
		Title: "Create the cluster",
		Done:  true,
		Text:  fmt.Sprintf("%s is a member of “%s”.", st.Member.Name, st.Boundary.Name),
	}, {
		Title: "Add two more members",
		Done:  st.Boundary.Opened,
		Text: "Create a token on this host, then run the join command on each of the other hosts and paste the token when prompted. " +
			"The token can be used twice and expires in one hour.",
		Commands: []api.Action{
			{Host: st.Member.Name, Command: "mailraft boundary token --max-uses 2"},
			{Host: "each new host", Command: mail.ShellCommand("mailraft boundary join", cmp.Or(self.Address, "HOST:PORT"))},
		},
	}, {
		Title: "Configure delivery",
		Done:  len(st.Databases) > 0,
		Text:  "Add your mailbox server and the domain it serves.",
		Commands: []api.Action{
			{Host: "any member", Command: "mailraft database add DB1 --copy a=lmtp://mbx1.example.test:24"},
			{Host: "any member", Command: "mailraft directory domain add example.test --database DB1 --any-mailbox"},
		},
	}, {
		Title: "Send a test message",
		Done:  seenMail,
		Text:  "It will appear here shortly, along with the members that stored it.",
		Commands: []api.Action{
			{Host: "your computer", Command: mail.ShellCommand("swaks --server", smtpAddress(&self), "--to", "anna@example.test")},
		},
	}}

	for i := range steps {
		if !steps[i].Done {
			steps[i].Next = true
			break
		}
	}
	return steps
}

// hasSeenMail reports whether the boundary has ever accepted mail. coverage sums up the Safety Net, which keeps
// delivered mail. It does not suffice, because mail for next hops is not kept there. After its start, a member is
// still counting the Safety Net. The answer is then yes, so that an old boundary does not show the first steps.
func (r *pageRequest) hasSeenMail(coverage api.CoverageList) (bool, error) {
	st := r.Status
	if r.seenMail.Load() || coverage.Counting {
		return true, nil
	}
	isOld := st.Boundary.Created < r.Now.Add(-api.RatesMinutesMax*time.Minute) // the rates do not reach back so far
	hasDelivered := slices.ContainsFunc(coverage.Items, func(held api.Coverage) bool { return held.Deliveries > 0 })
	delivers := slices.ContainsFunc(st.Flow.Out, func(out api.Outflow) bool { return out.Rate > 0 })
	if isOld || st.Queue.Messages > 0 || hasDelivered || delivers {
		r.seenMail.Store(true)
		return true, nil
	}
	rates, err := read[api.Rates](r, replyTime, "/v1/rates", url.Values{"minutes": {strconv.Itoa(api.RatesMinutesMax)}})
	if highest(rates.Accepted) > 0 {
		r.seenMail.Store(true)
	}
	return r.seenMail.Load(), ignoreForbidden(err)
}

// smtpAddress returns the SMTP address of a member for a client on another host, or a placeholder.
func smtpAddress(m *api.MemberInfo) string {
	host, port, err := net.SplitHostPort(m.SMTP)
	if err != nil {
		return "HOST"
	}
	if host == "" || net.ParseIP(host).IsUnspecified() { // the member listens on all its addresses
		host, _, _ = net.SplitHostPort(m.Address)
	}
	return net.JoinHostPort(host, port)
}
