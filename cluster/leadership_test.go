package cluster

import "testing"

func TestStaleLeadershipDoesNotReplaceANewerOne(t *testing.T) {
	n := &Node{leadChanged: make(chan struct{})}
	stale, current := &leadership{term: 1}, &leadership{term: 2}
	n.lead.Store(current)

	n.publishLeadership(current)
	n.publishLeadership(stale)
	if n.publishedLead != current {
		t.Errorf("published term %d, want %d", n.publishedLead.term, current.term)
	}
}
