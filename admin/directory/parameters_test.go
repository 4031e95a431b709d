package directory

import (
	"strings"
	"testing"

	"mailraft/admin/admintest"
	"mailraft/admin/planning"
	"mailraft/fsm/command"
)

func TestRemoteOnlyWarnsIfAllMailGoesToTheWitness(t *testing.T) {
	b := admintest.NewTopology(t, 1, 1, admintest.Witness)
	b.Must(command.KindMemberUp, command.MemberChange{Member: 3, Addr: "127.0.0.1:3", Site: "south"})
	v := b.View()
	defer v.Close()
	next := v.Params()
	next.ShadowMessagePreference = "remote-only"
	var p planning.Plan
	warnNoShadow(&p, v.Settings(), next)
	warnings := p.Warnings
	if len(warnings) != 2 || !strings.HasPrefix(warnings[0], "all mail accepted by m1 will also use disk space on the witness") {
		t.Errorf("want a warning each for m1 and m2: %q", warnings)
	}
}
