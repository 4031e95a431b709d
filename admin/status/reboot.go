package status

import (
	"cmp"
	"fmt"

	"mailraft/fsm/failover"
)

// A reboot can keep the users of a site waiting, or leave them on the other server for a while. Both end by themselves, but an
// administrator must learn why it takes long, and how to decide otherwise. fsm/failover/reboot.go has the rules.

// judgeRebootWait reports that users wait for the reboot of the active server, because the other one is impaired.
func (j *judgement) judgeRebootWait(s *site) {
	active, passive := s.find((*server).isActive), s.find((*server).isPassive)
	if s.rebootDeadline == 0 || active == nil || passive == nil {
		return
	}

	key := fmt.Sprintf("users are waiting for %s to reboot because %s was impaired when the reboot began", active.Name, passive.Name)
	text := key + "; failing over in " + formatSpan(s.rebootDeadline.Sub(j.now))
	p := problem{key: key, text: text, critical: true, mailAccess: answerNo(unknownSince, sentence(text))}

	// Such a copy would not be activated after the wait either. It may be empty, or under maintenance.
	isSuspended := s.Suspended != nil || passive.copy.Suspended != nil
	if isSuspended || s.ratings[passive.Copy].Grade() == failover.Unusable {
		p.text = key
	} else {
		label := "To stop waiting, move users to " + passive.Name
		activate := advise(label, "mailraft database activate", s.Name, "--copy", passive.Copy, "--force")
		p.remedies = []remedy{activate.withEffect("They will stay there until you switch back.")}
	}
	j.add(p)
}

// judgeRevert reports that users are still on a server that was reverted to a snapshot.
func (j *judgement) judgeRevert(s *site) {
	active, passive := s.find((*server).isActive), s.find((*server).isPassive)
	if active == nil || !active.revert.IsPending {
		return
	}

	key := active.Name + " was reverted to a snapshot and is still active"
	snapshot := active.revert.SnapshotAt.String()
	p := problem{key: key, text: key + ", so users are missing mail since " + snapshot, critical: true, mailAccess: j.answerReadable(s)}
	if passive != nil && !passive.revert.IsPending && s.ratings[passive.Copy].Grade() != failover.Unusable {
		label := "Once " + passive.Name + " is working, move users there"
		p.remedies = append(p.remedies, advise(label, "mailraft database activate", s.Name, "--copy", passive.Copy, "--force"))
	}

	stay := advise("To stay on "+active.Name, "mailraft database activate", s.Name, "--copy", active.Copy, "--data-through", snapshot)
	p.remedies = append(p.remedies, stay.withEffect("Received mail will be resubmitted from the Safety Net."))
	j.add(p)
}

// judgeFailback reports that the users have not returned to the designated copy after a reboot, and why.
func (j *judgement) judgeFailback(s *site) {
	active := s.find((*server).isActive)
	designated := s.find(func(srv *server) bool { return srv.Copy == s.Designated })
	if active == nil || designated == nil {
		return
	}

	key := fmt.Sprintf("users are on %s and have not failed back to %s since it shut down", active.Name, designated.Name)
	p := problem{key: key, text: key + ": " + cmp.Or(s.failbackObstacle, "Failback is about to start.")}
	if s.ratings[designated.Copy].Grade() == failover.Ready {
		p.remedies = append(p.remedies, advise("To move them now", "mailraft database activate", s.Name, "--copy", designated.Copy))
	}
	p.remedies = append(p.remedies, advise("To keep them on "+active.Name, "mailraft database activate", s.Name, "--copy", active.Copy))
	j.add(p)
}
