package member

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster/link"
	"mailraft/cluster/pki"
	"mailraft/fsm"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/alert"
	"mailraft/member/report"
)

// Each member has its own copy of the credentials for next hops. This file finds
// the members whose copy is missing or wrong.

// testLoginMethod is the RPC that has a member log in to a next hop.
var testLoginMethod = link.Method[directory.Addr, api.LoginResult]{Kind: 0x54}

// testLoginTimeout exceeds the transport's own timeout, so that a hanging server
// isn't reported as an unresponsive member.
const testLoginTimeout = time.Minute

// testLogins has every member log in to the next hop at addr, and returns the
// results sorted by member.
func (m *Member) testLogins(ctx context.Context, addr directory.Addr) []api.LoginResult {
	ctx, cancel := context.WithTimeout(ctx, testLoginTimeout)
	defer cancel()

	own := make(chan api.LoginResult, 1)
	go func() { own <- m.testLogin(ctx, addr) }()
	replies, failures := testLoginMethod.CallAll(ctx, m.caller, m.peerContacts(), addr)
	replies[m.id.ID] = <-own
	for id, err := range failures {
		replies[id] = api.LoginResult{Error: "cannot ask the member: " + err.Error()}
	}

	var results []api.LoginResult
	for _, member := range m.fsm.Settings().Members {
		if result, ok := replies[member.ID]; ok {
			result.Member = member.Name
			results = append(results, result)
		}
	}
	slices.SortFunc(results, func(a, b api.LoginResult) int { return cmp.Compare(a.Member, b.Member) })
	return results
}

func (m *Member) handleTestLogin(ctx context.Context, peer pki.Identity, addr directory.Addr) (api.LoginResult, error) {
	if peer.Role != pki.RoleMember {
		return api.LoginResult{}, errors.New("only members can request a login test")
	}
	return m.testLogin(ctx, addr), nil
}

func (m *Member) testLogin(ctx context.Context, addr directory.Addr) api.LoginResult {
	// The next hop may only just have been added. Without a quorum, it can't
	// have been, so the test can go ahead.
	_ = m.catchUp(ctx)

	v := m.fsm.View()
	isNeeded := m.deliversTo(v, addr)
	v.Close()
	if !isNeeded {
		return api.LoginResult{Session: "skipped, because a witness only sends alerts and they don't use this next hop"}
	}

	session, err := m.outgoing.TestLogin(ctx, addr)
	if err != nil {
		return api.LoginResult{Error: describeLoginError(err)}
	}
	return api.LoginResult{Session: session}
}

// deliversTo reports whether this member may have to send anything to addr.
func (m *Member) deliversTo(v *tables.View, addr directory.Addr) bool {
	return !m.id.Witness || alert.UsesServer(v, addr)
}

// credentialNotices reports client certificates that expire soon, and next hops
// with a credential that this member needs but can't use. These aren't faults,
// because "config check" finds nothing wrong.
func (m *Member) credentialNotices() []mail.MemberProblem {
	notices := m.cfg.Deliver.ExpiryWarnings()
	if m.cfg.Deliver.Check() != nil {
		return notices // don't repeat a fault, such as an unreadable file
	}

	v := m.fsm.View()
	defer v.Close()
	for hop := range v.NextHops() {
		if hop.Credential == "" || !m.deliversTo(v, hop.Address) {
			continue
		}
		// The settings of a replaced smart host can outlive its credential.
		if err := m.outgoing.CheckCredential(hop.Address); err != nil && isInUse(v, hop) {
			p := mail.MemberProblem{Kind: "unusable-credential", Subject: hop.Address.String(), Text: describeLoginError(err)}
			notices = append(notices, p.WithFixes(
				mail.Fix{Label: "Fix the credential, then reload " + m.cfg.Name, Task: mail.TaskReload},
				report.NextHopTest("Then test it", hop.Address)))
		}
	}
	return notices
}

// isInUse reports whether new or queued mail may be sent with hop's settings.
func isInUse(v *tables.View, hop directory.NextHop) bool {
	routes := append(slices.Collect(maps.Keys(v.RoutedHops())), v.Params().NotificationNextHop)
	for d := range v.Databases() {
		for _, c := range d.Copies {
			routes = append(routes, c.Addr)
		}
	}

	usesHop := func(route directory.Addr) bool { return directory.UsesSettings(route, hop.Key(), v.NextHop) }
	return slices.ContainsFunc(routes, usesHop) || len(fsm.NextHopWarnings(v.Tables, []directory.Addr{hop.Address})) > 0
}

// describeLoginError omits the reply code that we would defer mail with, since
// it could be mistaken for the server's.
func describeLoginError(err error) string {
	if reply, ok := errors.AsType[*mail.Reply](err); ok {
		return reply.Text
	}
	return err.Error()
}
