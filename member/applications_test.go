package member

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/member/config"
)

func TestMemberReportsWhatApplicationsLack(t *testing.T) {
	passwords := t.TempDir()
	if err := os.WriteFile(filepath.Join(passwords, "Shop"), []byte("correct horse battery"), 0o600); err != nil {
		t.Fatal(err)
	}
	h := newTestBoundary(t, 1, func(c *config.Config) { c.SMTP.Auth.PasswordsDir = passwords })
	h.propose(command.KindDirectory, command.Directory{Applications: []directory.Application{
		{Name: "shop", Webhook: "events"}, {Name: "shpo", Webhook: "events"}, {Name: "staging", Networks: []string{"10.8.0.0/16"}},
	}})

	m := h.members[0]
	h.until("only the misspelled application lacks a login", func() bool {
		return slices.Equal(m.reportApplications().WithoutLogin, []string{"shpo"})
	})
	if notices := m.missingSectionNotices(); len(notices) != 1 || notices[0].Kind != "missing-webhook" || notices[0].Subject != "events" {
		t.Errorf("got notices %+v", notices)
	}
}
