package member

import (
	"net/smtp"
	"testing"

	"mailraft/fsm/command"
)

// A cluster's only member doesn't look for shadow servers until a second member joins.
func TestProtectionStartsWithTheSecondMember(t *testing.T) {
	h := newTestBoundary(t, 1)
	m := h.members[0]
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindQueue, command.QueueChange{Key: "db/DB1", Suspend: true})
	err := smtp.SendMail(m.smtpPorts.Addrs()[0], nil, "s@example.org", []string{"u1@example.test"}, []byte("Subject: test\r\n\r\n"))
	if err != nil {
		t.Fatal(err)
	}

	seen, _ := m.fsm.Applied()
	entries := map[command.Kind]int{}
	h.until("three ticks have passed", func() bool {
		applied, _ := m.fsm.Applied()
		for entry := range m.stores.Entries(seen+1, applied) {
			kind, _, _, _ := command.ParseHeader(entry.Data)
			entries[kind]++
		}
		seen = applied
		return entries[command.KindTick] >= 3
	})
	if n := entries[command.KindProtect]; n > 0 {
		t.Errorf("sole member proposed Protect %d times, want 0", n)
	}

	h.join(h.configure())
	h.until("the message has a shadow server", func() bool {
		v := m.fsm.View()
		defer v.Close()
		return !v.NeedsProtection()
	})
}
