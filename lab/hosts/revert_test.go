//go:build e2e

package hosts

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestRevertOnDebian13(t *testing.T) {
	runOnSite(t, "trixie", func(s *site) {
		s.step("a standby is reverted as the guide says", s.revertSafely)
		s.step("the active server is reverted", s.revertActiveServer)
	})
}

// saveMessage stores a message that the Safety Net doesn't have, and waits
// until it is replicated.
func (s *site) saveMessage(active, subject string) {
	retry(s.t, func() error {
		return appendToInbox(active, writingUser, []byte("Subject: "+subject+"\r\n\r\nHello\r\n"))
	})
	s.awaitInSync(copyOn(otherServer(active)))
}

func (s *site) revertSafely() {
	first, second := s.awaitStandby()
	s.saveMessage(first, "old")
	s.typeCommand(second, "mailraft database activate --away-from "+addressOf(first))
	debianHosts(s.t, "", "stop", first)
	debianHosts(s.t, "", "save", first)
	debianHosts(s.t, "", "start", first)
	s.saveMessage(second, "new")

	debianHosts(s.t, "", "stop", first)
	debianHosts(s.t, "", "restore", first)
	debianHosts(s.t, "", "start", first)
	s.awaitInSync(copyOn(first))
	s.awaitDatabase("the copy is healthy", func(db api.Database) bool { return db.LookupCopy(copyOn(first)).IsHealthy() })

	s.typeCommand(second, "mailraft database activate --back-to "+addressOf(first))
	s.awaitActive(copyOn(first))
	s.awaitEachOnce(first, []string{"old", "new"})
}

// revertActiveServer reuses the snapshot from revertSafely. It suspends
// activation so that the shutdown doesn't trigger a switchover.
func (s *site) revertActiveServer() {
	active, passive := s.awaitStandby()
	s.saveMessage(active, "last")
	s.typeCommand(passive, "mailraft database suspend-activation DB1")
	debianHosts(s.t, "", "stop", active)
	debianHosts(s.t, "", "restore", active)
	debianHosts(s.t, "", "start", active)
	s.awaitStatus("the revert", func(st api.Status) bool { return strings.Contains(strings.Join(st.Reasons, " "), "was reverted") })

	s.typeCommand(passive, "mailraft database resume-activation DB1")
	s.awaitActive(copyOn(passive))
	s.expectActiveAfterCheck(active)
	s.awaitEachOnce(active, []string{"old", "new", "last"})
}
