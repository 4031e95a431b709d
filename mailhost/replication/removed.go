package replication

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/statedir"
	"mailraft/mailhost/userfiles"
)

// An administrator who removes a user deletes the mail on the active server, but rarely on the passive one. A later owner of
// the address would get that mail. So the service archives the passive mailbox, lists it, and deletes it after removedKeepTime.
//
// The passive mailbox may be the last copy of that mail. So a user counts as removed only if all of this is true:
//
//  1. Both servers deny the name.
//  2. The mail is gone on the active server, which has had it.
//  3. It has not vanished together with most other mailboxes, as it does with a disk.
//  4. No name that is in use leads to the passive mailbox.
//
// Dovecot tells nothing about a name that it denies. So the checkpoint has the directories, and the system user who may move them.

const (
	removedKeepTime = 30 * 24 * time.Hour
	// RemovedFile lists the mailboxes that were archived.
	RemovedFile = "removed"
)

// RemovedMailbox is the passive mailbox of a removed user.
type RemovedMailbox struct {
	User     string    `json:"User"`
	Server   string    `json:"Server"` // the name of its host
	Path     string    `json:"Path"`   // the directory that has its mail now
	DeleteAt time.Time `json:"DeleteAt"`
}

// removal has the facts that the service needs to archive a mailbox, and to delete it.
type removal struct {
	RemovedMailbox
	Storage    userfiles.Storage `json:"Storage"`
	Side       Side              `json:"Side"`
	Activation uint64            `json:"Activation"` // in which that side was passive
	// Stamp is the start of the job that has seen the removal, in seconds; it ends the new name of each file.
	Stamp int64 `json:"Stamp"`
}

// checkRemoval follows each job, and gets its error. It archives the passive mailbox if the user was removed.
func (j *job) checkRemoval(ctx context.Context, jobErr error) error {
	isDenied := errors.Is(jobErr, errDenied)

	// IsRemoved means that the mailbox was archived earlier. That state ends as soon as a job is no longer denied by both servers.
	if j.last.IsRemoved && !isDenied {
		j.last.noteNewOwner()
		return j.save()
	}

	switch {
	case jobErr == nil:
		// The mailbox works, so an earlier loss is over.
		return j.setLostAt(time.Time{})
	case j.LacksMostMailboxes && j.last.LostAt.IsZero():
		// A disk may be gone. The mailbox must not pass for a removed one until its files are back.
		return j.setLostAt(time.Now())
	case !isDenied || !j.mayBeRemoved():
		return nil
	}

	// A failure proves nothing. It is not reported either, because a disabled account causes no warning.
	isGone, err := j.isMailGone(ctx, j.active)
	switch {
	case err != nil:
		return nil
	case !isGone:
		// The account is only disabled.
		return errors.Join(j.setLostAt(time.Time{}), j.checkDisabledAccountFiles(ctx))
	case !j.last.LostAt.IsZero() || j.IsInUse():
		// The mail has vanished with most other mailboxes, or another name still needs the passive files.
		return nil
	}
	return j.beginRemoval(ctx)
}

// checkDisabledAccountFiles records that the passive server has lost the mail of a disabled account, which no job can copy again. After a
// switch, that loss would pass for a removal, and the last copy would be deleted. hasVanished misses the loss if the service has no
// earlier fingerprints, or if the active server has lost its indexes.
func (j *job) checkDisabledAccountFiles(ctx context.Context) error {
	if j.Seen[j.passive] != 0 {
		return nil
	}
	if isGone, err := j.isMailGone(ctx, j.passive); err != nil || !isGone {
		return nil // the next job asks again
	}

	j.last.markDamage(j.passive, Emptied)
	return j.save()
}

func (j *job) setLostAt(at time.Time) error {
	if at.Equal(j.last.LostAt) {
		return nil
	}
	j.last.setLostAt(at)
	return j.save()
}

// mayBeRemoved reports whether missing files could prove a removal.
func (j *job) mayBeRemoved() bool {
	isLocated := j.last.Storage[Local].Owner != "" && j.last.Storage[Peer].Owner != ""
	if !j.LooksAtFiles || !isLocated {
		return false // we cannot look for the files
	}
	if j.hasKnownFingerprints() {
		return false // the files are still there, so the account is only disabled
	}

	// If the mailbox is not known to be complete, the active server may have lost the files, or never got them, while it was
	// passive. And a passive server that is not seeded may lack the volume that has the mailbox.
	return !j.last.Through.IsZero() && j.IsPassiveSeeded
}

// isMailGone reports whether the directory of the mailbox was deleted on a server. Our own commands create an empty one
// while Dovecot still knows the user, for example from its cache.
func (j *job) isMailGone(ctx context.Context, s Side) (bool, error) {
	content, err := j.on(s).Server.Inspect(ctx, j.last.Storage[s])
	isEmptied := content == userfiles.HasNoMail && j.last.Folders[s].countMessages() > 0
	return content == userfiles.IsMissing || isEmptied, err
}

// beginRemoval records the decision first, so that it holds even if the name gets a new owner before the files have moved.
func (j *job) beginRemoval(ctx context.Context) error {
	if err := j.confirmRoles(ctx); err != nil {
		return err
	}

	r := removal{Storage: j.last.Storage[j.passive], Side: j.passive, Activation: j.activation, Stamp: j.Began.Unix()}
	r.User = j.user
	r.Server = j.PeerHost
	if j.passive == Local {
		r.Server, _ = os.Hostname()
	}

	j.last.beginRemoval(r)
	if err := j.save(); err != nil {
		return err
	}
	return j.finishRemoval(ctx)
}

// finishRemoval archives the mailbox, lists it, and begins a new checkpoint. It does nothing unless a removal is under way.
func (j *job) finishRemoval(ctx context.Context) error {
	if j.last.Removal == nil {
		return nil
	}
	r := *j.last.Removal

	// After a failover, the mailbox may have the only copy of a new owner's mail.
	if r.Activation != j.activation {
		answer := j.on(r.Side).CheckUser(ctx)
		if answer == nil {
			j.Logger.Warn("a removed username was reused, but its old mailbox may still exist", "mailbox", j.user)
			j.last.noteNewOwner()
			return j.save()
		}
		if !doveadm.HasExitCode(answer, doveadm.ExitUnknownUser) {
			return answer
		}
	}

	// Either server may get the former owner's mail again from the Safety Net.
	for _, s := range BothSides {
		if err := j.on(s).NoteRemoval(ctx, r.Stamp); err != nil {
			return fmt.Errorf("cannot record the user's removal: %w", err)
		}
	}

	var err error
	if r.Path, err = j.on(r.Side).Server.Retire(ctx, r.Storage, r.Stamp); err != nil {
		return fmt.Errorf("cannot archive removed user's mailbox on %s: %w", r.Server, err)
	}

	if r.Path != "" {
		r.DeleteAt = time.Now().Add(removedKeepTime)
		j.Logger.Warn("archived removed user's mailbox", "mailbox", j.user, "server", r.Server, "path", r.Path)
		if err := j.changeRemoved(func(all []removal) []removal { return append(slices.DeleteFunc(all, r.isSame), r) }); err != nil {
			return err
		}
	}

	j.last.recordRemoval()
	return j.save()
}

func (r removal) isSame(o removal) bool { return r.User == o.User && r.Stamp == o.Stamp }

// changeRemoved rewrites RemovedFile.
func (s *Site) changeRemoved(change func([]removal) []removal) error {
	s.removedMu.Lock()
	defer s.removedMu.Unlock()
	return statedir.Store(s.Files, RemovedFile, change(statedir.Load[[]removal](s.Files, RemovedFile)))
}

// DeleteRemoved deletes the mailboxes of removed users whose time is over. If that fails for one, it stays in the list.
func (s *Site) DeleteRemoved(ctx context.Context) {
	for _, r := range statedir.Load[[]removal](s.Files, RemovedFile) {
		if time.Now().Before(r.DeleteAt) {
			continue
		}

		err := Reach(s.Servers, r.Side).Erase(ctx, r.Storage, r.Stamp)
		if err == nil {
			err = s.changeRemoved(func(all []removal) []removal { return slices.DeleteFunc(all, r.isSame) })
		}
		if err != nil {
			s.Logger.Warn("cannot delete removed user's mailbox, will retry", "server", r.Server, "path", r.Path, "error", err)
		}
	}
}

// ListRemoved returns the archived mailboxes of removed users, the oldest first.
func ListRemoved(dir statedir.Files) (list []RemovedMailbox) {
	for _, r := range statedir.Load[[]removal](dir, RemovedFile) {
		list = append(list, r.RemovedMailbox)
	}
	return list
}
