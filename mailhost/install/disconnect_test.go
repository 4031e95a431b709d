package install

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"mailraft/admin/api"
	"mailraft/mailhost/hostconfig"
)

func TestDisconnectListsUnreplicatedDisabledAccounts(t *testing.T) {
	passive := api.DatabaseCopy{Replication: &api.Replication{}}
	if err := checkDisabledAccounts("DB1", passive); err != nil {
		t.Errorf("a complete copy is refused: %v", err)
	}

	passive.Replication.Exceptions = &api.Exceptions{Count: 1, Disabled: 1, Named: []api.Exception{{Mailbox: "carl", Disabled: true}}}
	if err := checkDisabledAccounts("DB1", passive); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("want a refusal that names the account, got %v", err)
	}
}

func TestDisconnectListsQuarantinedMail(t *testing.T) {
	if err := checkQuarantine(nil); err != nil {
		t.Errorf("a database without quarantined mail is refused: %v", err)
	}

	quarantine := &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "carl", Messages: 2}}}
	if err := checkQuarantine(quarantine); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("want a refusal that names the mailbox, got %v", err)
	}
}

func TestDisconnectFailsEarlyIfMailIsStuckInPostfix(t *testing.T) {
	for _, queue := range []string{"deferred", "hold"} {
		s := newJoinedServer(t, "a")
		s.Outputs["postqueue -j"] = `{"queue_name": "` + queue + `", "queue_id": "4C1B2DE52D"}` + "\n"
		h := &host{Options: s.options}
		var err error
		h.saved, err = hostconfig.ReadHost()
		s.Must(err)

		synctest.Test(t, func(t *testing.T) {
			h.ctx = t.Context()
			if err := h.drainPostfix(); err == nil || !strings.Contains(err.Error(), "Transfer the Postfix queue") {
				t.Errorf("with mail in %s, want a refusal that names the remedy, got %v", queue, err)
			}
		})
		if slices.Contains(s.Changes, "postfix stop") {
			t.Errorf("with mail in %s, Postfix was stopped", queue)
		}
	}
}
