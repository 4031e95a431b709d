package console

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"time"

	"mailraft/admin/api"
)

// step is one of the first steps of a new boundary.
type step struct {
	Title, Text string
	Done, Next  bool
	Commands    []api.Action
}

// findSteps returns the first steps of a boundary that has not seen mail yet, or nil.
func findSteps(st *api.Status, mail bool) []step {
	if st.Boundary.Opened && mail {
		return nil
	}
	first := st.Member
	address := memberAddress(st)
	steps := []step{
		{Title: "Create the boundary", Done: true, Text: fmt.Sprintf("%s is a member of “%s”.", first.Name, st.Boundary.Name)},
		{Title: "Add two more members", Done: st.Boundary.Opened, Text: "Print a token on this host, then join on each of the other hosts, and paste the token when you are asked for it. It works twice, for one hour.",
			Commands: []api.Action{
				{Host: first.Name, Command: "mailraft boundary token --uses 2"},
				{Host: "each other host", Command: "mailraft boundary join " + address}}},
		{Title: "Define where mail goes", Done: len(st.Databases) > 0, Text: "Name your mailbox server, and the domain that it serves.",
			Commands: []api.Action{
				{Host: "any member", Command: "mailraft database add DB1 --copy a=lmtp://mbx1.example.test:24"},
				{Host: "any member", Command: "mailraft directory domain add example.test --database DB1 --any-mailbox"}}},
		{Title: "Send a test message", Done: mail, Text: "It appears here a second later, with the members that have stored it.",
			Commands: []api.Action{{Host: "your computer", Command: "swaks --server " + smtpHost(st) + " --to anna@example.test"}}},
	}
	for i := range steps {
		if !steps[i].Done {
			steps[i].Next = true
			break
		}
	}
	return steps
}

// hasSeenMail reports whether the boundary has ever accepted mail. The Safety Net alone does not show it, because mail
// for next hops is not kept there, and a member counts it again after its start.
func (c *Console) hasSeenMail(ctx context.Context, m moment, coverage api.CoverageList) (bool, error) {
	st := m.Status
	switch {
	case c.seenMail.Load(), coverage.Counting:
		return true, nil
	case st.Boundary.Created < m.Now.Add(-api.RatesMinutesMax*time.Minute), st.Queue.Messages > 0,
		slices.ContainsFunc(coverage.Items, func(x api.Coverage) bool { return x.Deliveries > 0 }),
		slices.ContainsFunc(st.Flow.Out, func(x api.Outflow) bool { return x.Rate > 0 }):
		c.seenMail.Store(true)
		return true, nil
	}
	rates, err := read[api.Rates](ctx, c, replyTime, "/v1/rates", url.Values{"minutes": {strconv.Itoa(api.RatesMinutesMax)}})
	if highest(rates.Accepted) > 0 {
		c.seenMail.Store(true)
	}
	return c.seenMail.Load(), ignoreForbidden(err)
}

// memberAddress returns the cluster address of the member that replies.
func memberAddress(st *api.Status) string {
	for _, m := range st.Members {
		if m.ID == st.Member.ID {
			return m.Address
		}
	}
	return "HOST:PORT"
}

// smtpHost returns the SMTP address of the member that replies, for a client on another host.
func smtpHost(st *api.Status) string {
	for _, m := range st.Members {
		host, port, err := net.SplitHostPort(m.SMTP)
		if m.ID != st.Member.ID || err != nil {
			continue
		}
		if ip, err := netip.ParseAddr(host); host == "" || err == nil && ip.IsUnspecified() { // it listens on all addresses
			host, _, _ = net.SplitHostPort(m.Address)
		}
		return net.JoinHostPort(host, port)
	}
	return "HOST"
}
