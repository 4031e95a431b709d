package install

import (
	"strings"
	"testing"

	"mailraft/admin/api"
)

func TestDisconnectNamesDisabledAccountsThatAreNotCopied(t *testing.T) {
	passive := api.DatabaseCopy{Replication: &api.Replication{}}
	if err := checkDisabledAccounts("DB1", passive); err != nil {
		t.Errorf("a complete copy is refused: %v", err)
	}

	passive.Replication.Exceptions = &api.Exceptions{Count: 1, Disabled: 1, Named: []api.Exception{{Mailbox: "carl", Disabled: true}}}
	if err := checkDisabledAccounts("DB1", passive); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("want a refusal that names the account, got %v", err)
	}
}

func TestDisconnectNamesQuarantinedMail(t *testing.T) {
	if err := checkQuarantine(nil); err != nil {
		t.Errorf("a database without quarantined mail is refused: %v", err)
	}

	quarantine := &api.Quarantine{Count: 1, Named: []api.QuarantinedMail{{Mailbox: "carl", Messages: 2}}}
	if err := checkQuarantine(quarantine); err == nil || !strings.Contains(err.Error(), "carl") {
		t.Errorf("want a refusal that names the mailbox, got %v", err)
	}
}
