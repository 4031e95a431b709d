package leader

import (
	"testing"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
)

// Protect is of use without a second member if a message lacks more than a shadow server.
func TestFindRisk(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": "false"}})
	var d duties
	findRisk := func() bool {
		v := b.View()
		defer v.Close()
		if !v.NeedsProtection() {
			t.Fatal("no message is unprotected")
		}
		return d.findRisk(v)
	}
	b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	if findRisk() {
		t.Error("a missing shadow server counts as a risk")
	}
	b.Accept(2, "ann@client.test", 1000, "bob@example.test", admintest.OnlyM1)
	if !findRisk() {
		t.Error("a message with too few holders is not found")
	}
}
