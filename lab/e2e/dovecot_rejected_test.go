//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/admin/api"
)

// Only server b has a quota, and both users are over it. All of Bob's mail was
// replicated, but Ann's last message wasn't.
func TestDovecotFailoverReportsMailThatItCannotRestore(t *testing.T) {
	t.Parallel()
	s := startSwitchSite(t, dovecotSite{})
	s.awaitReplication("the old mail is copied", 0, hasOnlyTheAlias)
	s.service.kill()
	s.send("uncopied", annAddress)

	setQuota := func(size string) {
		s.b.addSettings(fmt.Sprintf(byVersion("plugin {\n quota_rule = *:storage=%s\n}\n", "quota_storage_size = %s\n"), size))
	}
	s.b.addSettings("mail_plugins = quota\nlmtp_rcpt_check_quota = yes\n" +
		byVersion("plugin {\n quota = maildir\n}\n", "quota user {\n}\n"))
	s.b.addSettings(byVersion("plugin {\n quota_grace = 0\n}\n", "quota_storage_grace = 0\n"))
	setQuota("10B")
	s.awaitHealthyCopy("DB2", "b")
	s.a.kill()
	s.cli("database", "resume-activation", "DB2")

	var request api.OneRequest
	s.eventually("the failover's request has finished", func() error {
		err := s.readJSON(&request, "resubmit", "show", "1")
		return errorUnless(err == nil && request.Ended != 0)
	})
	if request.Failed != 3 {
		t.Fatalf("%d deliveries failed, want all three", request.Failed)
	}

	reason, command := s.findShortfall()
	if !strings.Contains(reason, "1 message for "+annAddress+": 552 5.2.2") {
		t.Fatalf("the status says %q", reason)
	}

	setQuota("1M")
	s.cli(strings.Fields(command)[1:]...)
	s.expectSubjects(s.b, annAddress, "old", "uncopied")
	if reason, _ := s.findShortfall(); reason != "" {
		t.Errorf("after the fix, the status says %q", reason)
	}
}

// findShortfall returns the status line about mail that couldn't be restored,
// and the suggested command to resubmit it.
func (s *exceptionSite) findShortfall() (reason, command string) {
	status, _ := s.CLIOn(s.ctx, s.Members[0], "status") // it fails because the cluster is degraded
	for line := range strings.Lines(status) {
		switch line = strings.TrimSpace(line); {
		case strings.HasPrefix(line, "database DB2") && strings.Contains(line, "could not restore"):
			reason = line
		case strings.HasPrefix(line, "mailraft resubmit add"):
			command = line
		}
	}
	return reason, command
}
