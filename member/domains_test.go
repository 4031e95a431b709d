package member

import (
	"slices"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/internal/mail/ops"
	"mailraft/internal/mail/reply"
)

func TestOnlyDomainsThatWeReceiveAreOurs(t *testing.T) {
	h := newTestBoundary(t, 1)
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{
		{Name: "gateway.test", Kind: directory.Relay, NextHop: "smtp://127.0.0.1:1"},
		{Name: "unconfirmed.test", Kind: directory.Relay, NextHop: directory.AnyMX},
		{Name: "big.test", Kind: directory.Outgoing, NextHop: "smtp://127.0.0.1:1"},
	}})

	for domain, want := range map[string]bool{
		"Example.test": true, "gateway.test": true,
		"big.test": false, "unconfirmed.test": false, "other.test": false,
	} {
		if got := h.members[0].queue.IsOurDomain(domain, false /* isLoginDomain */); got != want {
			t.Errorf("%s: got %t, want %t", domain, got, want)
		}
	}
	if !h.members[0].queue.IsOurDomain("unconfirmed.test", true /* isLoginDomain */) {
		t.Error("the login's own relay domain isn't ours")
	}
}

func TestEmptyDirectoryDefersMail(t *testing.T) {
	h := newTestBoundary(t, 1)
	isReported := func() bool {
		return slices.ContainsFunc(h.members[0].localReport().Notices, func(n api.Notice) bool { return n.Kind == "no-domains" })
	}

	h.propose(command.KindDirectory, command.Directory{Remove: []command.ObjectName{{Kind: ops.Domain, Name: "example.test"}}})
	if isReported() {
		t.Error("a problem is reported before any mail has arrived")
	}
	if code := h.rcpt(0, "ann@example.test"); code != reply.NoDomains.Reply().Code || !isReported() {
		t.Errorf("without domains: got %d, reported: %t", code, isReported())
	}

	route := directory.Domain{Name: directory.DefaultRoute, Kind: directory.Relay, NextHop: "smtp://127.0.0.1:1"}
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{route}})
	h.until("a stranger is rejected", func() bool { return h.rcpt(0, "ann@example.test") == 550 })
	if isReported() {
		t.Error("the problem is still reported")
	}
}
