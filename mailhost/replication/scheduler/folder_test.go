package scheduler

import "testing"

func TestFolderRestoredUnderAnotherNameIsReplicatedAsANewOne(t *testing.T) {
	testWatchedPair(t, 3, func(p seededPair) {
		folders := p.servers[local].(*modelServer).home.folders
		backup := folders["Work"].clone()
		guid := backup.guid
		p.saveTo("Work")
		p.runRounds()

		folders["Restored"] = backup
		p.expectNoAlarm(p.runRounds())
		p.expect(peer, "Work", 4)
		p.expect(peer, "Restored", 3)
		if folders["Work"].guid != guid || backup.guid == guid {
			p.t.Error("the copy should have a new GUID, and the original its old one")
		}
	})
}
