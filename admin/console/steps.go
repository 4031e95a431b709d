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
	"mailraft/internal/phrase"
)

// setupStep is an item in the "Getting started" checklist. A new cluster has no
// traffic to chart, so the overview guides the administrator through setup
// instead, checking off each step once the status shows that it's done.
type setupStep struct {
	Title, Text string
	Done        bool
	Next        bool // this is the first unfinished step
	Commands    []api.Action
}

// setupSteps returns the checklist, or nil if setup is complete. That's the
// case once the cluster has opened (enough members have joined to accept mail)
// and has seen its first message.
func setupSteps(st *api.Status, seenMail bool) []setupStep {
	if st.Boundary.Opened && seenMail {
		return nil
	}

	self := st.Self()
	steps := []setupStep{{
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
			{Host: "each new host", Command: phrase.ShellCommand("mailraft boundary join", cmp.Or(self.Address, "HOST:PORT"))},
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
			{Host: "your computer", Command: phrase.ShellCommand("swaks --server", smtpAddress(&self), "--to", "anna@example.test")},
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

// hasSeenMail reports whether the cluster has accepted mail, and so no longer
// needs the setup checklist. r.seenMail, which all of the Console's requests
// share, remembers that it has.
//
// The Safety Net's coverage doesn't include relayed mail, so the queue and the
// traffic history are checked too. When there's no way to tell, the result is
// true, so that an established cluster won't show the checklist. That happens
// while a member is still counting the Safety Net after startup, and once the
// cluster is older than the history.
func (r *pageRequest) hasSeenMail(coverage api.CoverageList) (bool, error) {
	st := r.Status
	if r.seenMail.Load() || coverage.Counting {
		return true, nil
	}
	predatesHistory := st.Boundary.Created < r.Now.Add(-api.MaxRatesMinutes*time.Minute)
	hasDelivered := slices.ContainsFunc(coverage.Items, func(dbCoverage api.Coverage) bool { return dbCoverage.Deliveries > 0 })
	isDelivering := slices.ContainsFunc(st.Flow.Out, func(out api.Outflow) bool { return out.Rate > 0 })
	if predatesHistory || st.Queue.Messages > 0 || hasDelivered || isDelivering {
		r.seenMail.Store(true)
		return true, nil
	}
	// rates is empty if the request fails. A restricted certificate may not be
	// allowed to read it, which shouldn't keep the page from loading.
	rates, err := read[api.Rates](r, readTimeout, "/v1/rates", url.Values{"minutes": {strconv.Itoa(api.MaxRatesMinutes)}})
	if highest(rates.Accepted) > 0 {
		r.seenMail.Store(true)
	}
	return r.seenMail.Load(), ignoreForbidden(err)
}

// smtpAddress returns an address at which other hosts can reach m over SMTP, or
// a placeholder if it's unknown.
func smtpAddress(m *api.MemberInfo) string {
	host, port, err := net.SplitHostPort(m.SMTP)
	if err != nil {
		return "HOST"
	}
	if host == "" || net.ParseIP(host).IsUnspecified() { // wildcard listener, so use the cluster address's host
		host, _, _ = net.SplitHostPort(m.Address)
	}
	return net.JoinHostPort(host, port)
}
