package leader

import (
	"testing"

	"mailraft/admin/admintest"
	"mailraft/fsm/command"
)

// A missing shadow server alone isn't a risk, but having too few holders is.
// Protect can help such a message even when there is no second member.
func TestScanForRisk(t *testing.T) {
	b := admintest.New(t)
	b.Must(command.KindConfigure, command.Configure{Set: map[string]string{"shadow-redundancy-enabled": "false"}})
	var d duties
	findRisk := func() bool {
		v := b.View()
		defer v.Close()
		if !v.NeedsProtection() {
			t.Fatal("setup: no message is unprotected")
		}
		return d.scanForRisk(v)
	}
	b.Accept(1, "ann@client.test", 1000, "bob@example.test")
	if findRisk() {
		t.Error("a missing shadow server counts as a risk")
	}
	b.Accept(2, "ann@client.test", 1000, "bob@example.test", admintest.OnlyM1)
	if !findRisk() {
		t.Error("a message with too few holders wasn't found")
	}
}
