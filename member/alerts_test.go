//go:build e2e

package member

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/admin/api"
	"mailraft/fsm/command"
	"mailraft/member/config"
)

// Queued mail can't be delivered without a quorum, but alerts still are.
func TestAlertsNeedNoQuorum(t *testing.T) {
	h := newTestBoundary(t, 2, func(c *config.Config) { c.AlertCommand = "cat; echo $MAILRAFT_HEALTH" })
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"alert-address": "ops@example.test"}})
	h.stop(1)
	h.until("the quorum is lost", func() bool {
		dry, err := h.members[0].alerter.Test(h.ctx, true)
		return err == nil && strings.Contains(dry.Text, "which cannot reach m2.")
	})
	result, err := h.members[0].alerter.Test(h.ctx, false)
	if err != nil || len(result.Results) != 2 {
		t.Fatalf("%+v, %v", result, err)
	}
	if r := result.Results[0]; r.Error != "" || !strings.Contains(r.Reply, "Mail has stopped: m1 cannot reach m2") {
		t.Errorf("the command returned %+v", r)
	}
	if r := result.Results[1]; r.Error != "" || !strings.Contains(r.Reply, "250") {
		t.Errorf("the mail was not delivered: %+v", r)
	}
	files, err := filepath.Glob(filepath.Join(h.mail(), "*", "*", "new", "*"))
	if err != nil || len(files) != 1 {
		t.Fatalf("%d messages arrived, %v", len(files), err)
	}
	text, err := os.ReadFile(files[0])
	if err != nil || !strings.Contains(string(text), "Cluster test is critical: 1 of 2 voters up") || !strings.Contains(string(text), "which cannot reach m2.") {
		t.Errorf("%v\n%s", err, text)
	}
}

func TestAlertsAreForwardedUntilAMemberSendsThem(t *testing.T) {
	sent := filepath.Join(t.TempDir(), "sent")
	h := newTestBoundary(t, 3, func(c *config.Config) {
		c.AlertCommand = `test "$MAILRAFT_SUBJECT" = works && grep forwarded >>` + sent
	})
	m := h.members[0]
	h.until("the members are connected", func() bool { return len(m.connectedPeers()) == 2 })

	if m.forwardAlert(h.ctx, &api.AlertMessage{Subject: "fails", Text: "forwarded\n"}) {
		t.Error("an alert counts as sent although every member's command failed")
	}
	if !m.forwardAlert(h.ctx, &api.AlertMessage{Subject: "works", Text: "forwarded\n"}) {
		t.Error("the alert was not sent")
	}
	if text, err := os.ReadFile(sent); err != nil || string(text) != "forwarded\n" {
		t.Errorf("the commands received %q, %v; want the alert once", text, err)
	}
}
