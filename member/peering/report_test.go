package peering

import (
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"
)

func TestRemovedMemberIsOnlyReportedIfItKeepsRunning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGreeterWith(t, 1, loggedTerm{term: 1, nonce: 10, entries: 1})
		g.peers = map[mail.MemberID]peer{}
		for i, want := range []int{0, 0, 1, 1} {
			g.recordPeer(4, peer{name: "m4", ourDenial: "m4 was removed", greetedAt: time.Now(), toldOfRemovalAt: time.Now()})
			time.Sleep(exitGracePeriod / 2)
			if notices := g.Notices(); len(notices) != want {
				t.Errorf("greeting %d: got %v, want %d notices", i+1, notices, want)
			}
		}
	})
}
