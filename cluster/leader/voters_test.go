package leader

import (
	"testing"

	"mailraft/cluster"
	"mailraft/internal/mail"
)

// Voters may change only if a majority of the new ones has the content of all messages. Content
// that only the Safety Net needs counts too, because the old voters may be removed afterwards.
func TestMajorityComplete(t *testing.T) {
	const index = 100
	complete := func(id mail.MemberID) cluster.Heartbeat {
		return cluster.Heartbeat{Member: id, Complete: index, Active: index}
	}
	onlyActive := cluster.Heartbeat{Member: 2, Complete: index - 1, Active: index}
	stalled := cluster.Heartbeat{Member: 2, Complete: index, Active: index, Stalled: true}
	for _, c := range []struct {
		name    string
		reports []cluster.Heartbeat
		voters  []mail.MemberID
		want    bool
	}{
		{"all", []cluster.Heartbeat{complete(1), complete(2)}, []mail.MemberID{1, 2}, true},
		{"two of three", []cluster.Heartbeat{complete(1), complete(2)}, []mail.MemberID{1, 2, 3}, true},
		{"half", []cluster.Heartbeat{complete(1)}, []mail.MemberID{1, 2}, false},
		{"one has only active content", []cluster.Heartbeat{complete(1), onlyActive}, []mail.MemberID{1, 2, 3}, false},
		{"one is stalled", []cluster.Heartbeat{complete(1), stalled}, []mail.MemberID{1, 2, 3}, false},
		{"one is no voter", []cluster.Heartbeat{complete(1), complete(4)}, []mail.MemberID{1, 2, 3}, false},
	} {
		if got := majorityComplete(c.reports, c.voters, index); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
