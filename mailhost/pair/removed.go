package pair

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/home"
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
	// removedFile lists the mailboxes that were archived.
	removedFile = "removed"
	// massLossTime is how long the mailboxes of one mass loss make the service distrust further missing ones.
	massLossTime = 24 * time.Hour
)

// RemovedMailbox is the passive mailbox of a removed user.
type RemovedMailbox struct {
	User     string
	Server   string // the name of its host
	Path     string // the directory that has its mail now
	DeleteAt time.Time
}

// removal has the facts that the service needs to archive a mailbox, and to delete it.
type removal struct {
	RemovedMailbox
	Storage    home.Storage
	Side       side
	Activation uint64 // in which that side was passive
	Stamp      int64  // the start of the round that has seen the removal, in seconds; it ends the new name of each file
}

// lacksMostMailboxes reports whether the active server seems to have lost most mailboxes. Disabled accounts count too, because the
// user database may have vanished with the same disk.
func (p *Pair) lacksMostMailboxes(all []*job, active side) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	var intact, missing int
	for _, j := range all {
		// j.last is the checkpoint of a mailbox. j.seen has its present fingerprints, which are zero where its files are missing.
		hadMail := j.last.Folders[active].countMessages() > 0 && !j.last.Through.IsZero()
		isOldLoss := !j.last.LostAt.IsZero() && time.Since(j.last.LostAt) > massLossTime
		switch {
		case !hadMail || isOldLoss: // it is no evidence about the present disk
		case j.seen[active] == 0 || j.last.isSuspended():
			missing++
		default:
			intact++
		}
	}
	return missing > max(intact, 1)
}

// checkRemoval follows each job, and gets its error. It archives the passive mailbox if the user was removed.
func (a *account) checkRemoval(ctx context.Context, jobErr error) error {
	isDenied := errors.Is(jobErr, errDenied)

	// IsRemoved means that the mailbox was archived earlier. That state ends as soon as a job is no longer denied by both servers.
	if a.IsRemoved && !isDenied {
		a.IsRemoved = false
		return a.save()
	}

	switch {
	case jobErr == nil:
		// The mailbox works, so an earlier loss is over.
		return a.setLostAt(time.Time{})
	case a.lacksMostMailboxes && a.LostAt.IsZero():
		// A disk may be gone. The mailbox must not pass for a removed one until its files are back.
		return a.setLostAt(time.Now())
	case !isDenied || !a.mayBeRemoved():
		return nil
	}

	// A failure proves nothing. It is not reported either, because a disabled account causes no warning.
	isGone, err := a.isMailGone(ctx, a.active)
	switch {
	case err != nil:
		return nil
	case !isGone:
		// The account is only disabled.
		return errors.Join(a.setLostAt(time.Time{}), a.checkPassiveFiles(ctx))
	case !a.LostAt.IsZero() || a.pair.isMailboxInUse(a.user, a.passive):
		// The mail has vanished with most other mailboxes, or another name still needs the passive files.
		return nil
	}
	return a.beginRemoval(ctx)
}

// checkPassiveFiles records that the passive server has lost the mail of a disabled account, which no job can copy again. After a
// switch, that loss would pass for a removal, and the last copy would be deleted. hasVanished misses the loss if the service has no
// earlier fingerprints, or if the active server has lost its indexes.
func (a *account) checkPassiveFiles(ctx context.Context) error {
	if a.seen[a.passive] != 0 {
		return nil
	}
	if isGone, err := a.isMailGone(ctx, a.passive); err != nil || !isGone {
		return nil // the next job asks again
	}

	a.markDamage(Emptied)
	return a.save()
}

func (a *account) setLostAt(at time.Time) error {
	if at.Equal(a.LostAt) {
		return nil
	}
	a.LostAt = at
	return a.save()
}

// mayBeRemoved reports whether missing files could prove a removal.
func (a *account) mayBeRemoved() bool {
	isLocated := a.Storage[local].Owner != "" && a.Storage[peer].Owner != ""
	if !a.pair.looksAtFiles || !isLocated {
		return false // we cannot look for the files
	}
	if isUnchanged := a.seen.isKnown() && a.seen == a.Fingerprints; isUnchanged {
		return false // the files are still there, so the account is only disabled
	}

	// If the mailbox is not known to be complete, the active server may have lost the files, or never got them, while it was
	// passive. And a passive server that is not seeded may lack the volume that has the mailbox.
	return !a.Through.IsZero() && a.isPassiveSeeded
}

// isMailGone reports whether the directory of the mailbox was deleted on a server. Our own commands create an empty one
// while Dovecot still knows the user, for example from its cache.
func (a *account) isMailGone(ctx context.Context, s side) (bool, error) {
	content, err := a.pair.reach(s).Inspect(ctx, a.Storage[s])
	isEmptied := content == home.HasNoMail && a.Folders[s].countMessages() > 0
	return content == home.IsMissing || isEmptied, err
}

// isMailboxInUse reports whether a name that is not denied leads into the files of a user on one side. Equal fingerprints
// reveal a symbolic link.
func (p *Pair) isMailboxInUse(user string, s side) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	own := p.jobs[user]

	for _, j := range p.jobs {
		if j == own || errors.Is(j.err, errDenied) {
			continue
		}
		theirs, ours := j.last.Locations[s], own.last.Locations[s]
		hasSameFiles := own.seen[s] != 0 && j.seen[s] == own.seen[s]
		isNested := doveadm.IsInside(theirs.Home, ours.Home) || doveadm.IsInside(theirs.Mail, ours.Mail)
		if hasSameFiles || isNested {
			return true
		}
	}
	return false
}

// beginRemoval records the decision first, so that it holds even if the name gets a new owner before the files have moved.
func (a *account) beginRemoval(ctx context.Context) error {
	if err := a.confirmRoles(ctx); err != nil {
		return err
	}

	r := removal{Storage: a.Storage[a.passive], Side: a.passive, Activation: a.round.activation, Stamp: a.began.Unix()}
	r.User = a.user
	r.Server, _, _ = net.SplitHostPort(a.pair.Peer)
	if a.passive == local {
		r.Server, _ = os.Hostname()
	}

	a.Removal = &r
	if err := a.save(); err != nil {
		return err
	}
	return a.finishRemoval(ctx)
}

// finishRemoval archives the mailbox, lists it, and begins a new checkpoint. It does nothing unless a removal is under way.
func (a *account) finishRemoval(ctx context.Context) error {
	if a.Removal == nil {
		return nil
	}
	r := *a.Removal

	// After a failover, the mailbox may have the only copy of a new owner's mail.
	if r.Activation != a.round.activation {
		answer := a.on(r.Side).CheckUser(ctx)
		if answer == nil {
			a.pair.Logger.Warn("the name of a removed user is in use again, but its old mailbox may still be in place", "mailbox", a.user)
			a.Removal = nil
			return a.save()
		}
		if !doveadm.HasExitCode(answer, doveadm.ExitUnknownUser) {
			return answer
		}
	}

	// Either server may get the former owner's mail again from the Safety Net.
	for _, s := range bothSides {
		if err := a.on(s).NoteRemoval(ctx, r.Stamp); err != nil {
			return fmt.Errorf("the user was removed, but that cannot be recorded: %w", err)
		}
	}

	var err error
	if r.Path, err = a.pair.reach(r.Side).Retire(ctx, r.Storage, r.Stamp); err != nil {
		return fmt.Errorf("the user was removed, but the mailbox cannot be archived on %s: %w", r.Server, err)
	}

	if r.Path != "" {
		r.DeleteAt = time.Now().Add(removedKeepTime)
		a.pair.Logger.Warn("archived the mailbox of a removed user", "mailbox", a.user, "server", r.Server, "path", r.Path)
		if err := a.pair.changeRemoved(func(all []removal) []removal { return append(slices.DeleteFunc(all, r.isSame), r) }); err != nil {
			return err
		}
	}

	// A later owner of the name begins with an empty checkpoint.
	a.checkpoint = checkpoint{IsRemoved: true, Through: time.Unix(r.Stamp, 0), Locations: a.Locations}
	return a.save()
}

func (r removal) isSame(o removal) bool { return r.User == o.User && r.Stamp == o.Stamp }

// changeRemoved rewrites removedFile.
func (p *Pair) changeRemoved(change func([]removal) []removal) error {
	p.removedMu.Lock()
	defer p.removedMu.Unlock()
	return store(p.files, removedFile, change(load[[]removal](p.files, removedFile)))
}

// deleteRemoved deletes the mailboxes whose time is over. If that fails for one, it stays in the list.
func (p *Pair) deleteRemoved(ctx context.Context) {
	for _, r := range load[[]removal](p.files, removedFile) {
		if time.Now().Before(r.DeleteAt) {
			continue
		}

		err := p.reach(r.Side).Erase(ctx, r.Storage, r.Stamp)
		if err == nil {
			err = p.changeRemoved(func(all []removal) []removal { return slices.DeleteFunc(all, r.isSame) })
		}
		if err != nil {
			p.Logger.Warn("cannot delete the mailbox of a removed user, will retry", "server", r.Server, "path", r.Path, "error", err)
		}
	}
}
