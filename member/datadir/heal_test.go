package datadir

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/store/raftlog"
)

// With fewer than three voters, the others can't form a quorum without the
// corrupt member.
func TestCorruptionAdviceDependsOnVoterCount(t *testing.T) {
	id := &Identity{ID: 1, Name: "m1"}
	if err := id.Create(t.TempDir(), nil); err != nil {
		t.Fatal(err)
	}
	id.RecordDamage(raftlog.ErrDamaged)

	for voters, want := range map[int]string{1: "mailraft snapshot restore", 2: "mailraft boundary recover", 3: "will repair itself"} {
		if notice := fmt.Sprint(id.DescribeDamage(voters)); !strings.Contains(notice, want) {
			t.Errorf("with %d voters, %q is missing from %q", voters, want, notice)
		}
	}
}
