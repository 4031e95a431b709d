package hook

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"

	"mailraft/internal/files"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/userfiles"
)

// This file implements the UID bump.
//
// The passive server may be missing the active server's latest messages, so
// after a failover it could assign their IMAP UIDs to different messages. To
// prevent that, the first use of a mailbox after an activation raises UIDNEXT
// and HIGHESTMODSEQ in every folder past anything the other server can have
// used. The bump is recorded in a marker file in the home directory, and later
// uses only need to read the marker.
//
// One server uses the even UID blocks and the other the odd ones, so their
// bumps never land in the same block.

const (
	blockSize = 1 << 16
	maxBlocks = 1<<16 - 1 // UIDs are 32 bits

	// batchSize is the number of folders that are bumped, synced and recorded
	// together, and so the most work that a timeout can waste. An unfinished
	// bump might never finish a full batch, so it resumes with a smaller one,
	// and doubles the size from there.
	batchSize, resumedBatchSize = 50, 5

	// Dovecot rereads the folder list for every command, which makes mailboxes
	// with many folders slow to bump. If there are more than manyFolders to do,
	// each batch is spread over maxConnections connections.
	maxConnections, manyFolders = 3, 100
)

// planBump returns the change that moves f to the next of this server's blocks
// that starts more than half a block above its UIDNEXT. That gap leaves room
// for at least 32,768 UIDs that the other server assigned but didn't replicate.
// It returns an error if the folder has run out of UIDs.
//
// firstBlock is the server's block for this activation. The target block is at
// least firstBlock and has the same parity. For example, if firstBlock is 4, a
// folder that's still in block 0 moves to block 4, and one that's already in
// block 4 moves to block 6.
func planBump(f mailbox.Folder, firstBlock uint64) (mailbox.Change, error) {
	target := max(uint64(f.UIDNext+blockSize/2)/blockSize+1, firstBlock)
	// If that block belongs to the other server, take the next one.
	target += (target + firstBlock) % 2
	if target >= maxBlocks {
		return mailbox.Change{}, fmt.Errorf("folder %s has run out of UIDs", f.Name)
	}

	// Mod-sequences are wider than UIDs, so they aren't divided into blocks.
	// Raise the high 32 bits by one, and at least to firstBlock, a minimum that
	// rises with each activation. Keep the low bits, from which replication can
	// tell whether anything else has happened to the folder.
	modSeq := max(f.HighestModSeq+1<<32, mailbox.Number(firstBlock<<32)+f.HighestModSeq%(1<<32))
	return mailbox.Change{MinUIDNext: mailbox.Number(target * blockSize), MinHighestModSeq: modSeq}, nil
}

// purpose is the reason for a UID bump. See lockAndBump for how it matters.
type purpose int

const (
	forLogin    purpose = iota // a user is logging in
	forDelivery                // a message is being delivered
	// The replication service asked for the bump.
	forService
)

// readMarker returns the mailbox's marker, or the zero Marker on any error.
// Callers then treat the mailbox as not yet bumped, and the bump will either
// write a new marker or report why it can't.
func (a *account) readMarker() (m userfiles.Marker) {
	_ = a.owner.impersonate(func() (err error) {
		m, err = userfiles.ReadMarker(a.home)
		return err
	})
	return m
}

func (a *account) writeMarker(m userfiles.Marker) error {
	return a.owner.impersonate(func() error { return userfiles.WriteMarker(a.home, m) })
}

// bumpUIDs bumps every folder to at least block, unless the marker shows a
// finished bump to that block or a later one. If ctx expires partway through,
// the marker records the finished folders so that the next attempt can resume.
func (a *account) bumpUIDs(ctx context.Context, block uint64, p purpose) error {
	if err := a.requireHome(); err != nil || a.readMarker().IsBumpedTo(block) {
		return err
	}

	// The site's welcome script must come first. The bump could create INBOX
	// without running it, and the script may deliver mail, which needs the
	// lock.
	a.runWelcomeScript(ctx)

	var lock *os.File
	err := a.owner.impersonate(func() (err error) {
		lock, err = userfiles.CreateLock(a.home)
		return err
	})
	if err == nil {
		defer lock.Close()
		err = a.lockAndBump(ctx, lock, block, p)
	}

	// Another of the user's sessions may have done the bump while this one was
	// waiting for a slot in vain.
	if err != nil && !a.readMarker().IsBumpedTo(block) {
		return fmt.Errorf("cannot bump UIDs for %s: %w", a.user, err)
	}
	return nil
}

// lockAndBump acquires the home directory lock and a slot, and then bumps all
// folders. The lock serializes bumps of this mailbox, and the caller releases
// it by closing the file. A delivery needs no slot, because the members limit
// concurrent deliveries, and fail over if their test message is slow.
//
// We never wait for the lock or a slot while holding the other. Users can hold
// their own lock indefinitely, and that must not tie up a slot. Conversely, a
// delivery needs the lock while a login by the same user may be waiting for a
// slot.
func (a *account) lockAndBump(ctx context.Context, lock *os.File, block uint64, p purpose) error {
	for {
		if err := files.AwaitLock(ctx, lock); err != nil || a.readMarker().IsBumpedTo(block) {
			return err
		}
		if p == forDelivery {
			return a.bumpLocked(ctx, block)
		}

		held, gotSlot := a.tryAcquireSlot()
		if !gotSlot {
			files.Unlock(lock)

			var err error
			if held, err = a.awaitSlot(ctx, p); err != nil {
				return err
			}
		}

		// If we had to wait for the slot, we gave up the lock and need it back.
		// If someone else has it now, release the slot and start over.
		if gotSlot || files.TryLock(lock) {
			defer held.release()
			// The role may have changed while we waited. If so, a login needs
			// no bump, because confirmLogin will disconnect the client.
			current, err := a.readRole()
			roleChanged := err != nil || current.isClosed() || current.block != block
			if roleChanged && p == forLogin {
				return nil
			}
			return a.bumpLocked(ctx, block)
		}
		held.release()
	}
}

// bumpLocked bumps the folders that aren't listed in the marker yet, and then
// updates the marker. If the marker shows an unfinished bump to a later block,
// it continues that one instead. The caller must hold the home directory lock.
func (a *account) bumpLocked(ctx context.Context, block uint64) error {
	m := a.readMarker()
	if m.IsBumpedTo(block) {
		return nil
	}
	if m.Block < block {
		m = userfiles.Marker{Block: block}
	}

	size := batchSize
	if m.State == userfiles.Begun {
		size = resumedBatchSize
	}

	// Write the marker first. If the replication service saw bumped UIDs
	// without one, it would consider the mailbox damaged.
	m.State = userfiles.Begun
	if err := a.writeMarker(m); err != nil {
		return err
	}

	// The user is let in even if the bump fails, so retry once. disableACLs
	// also switches to separate doveadm processes, so the retry helps whether
	// the cause was missing rights or an overloaded doveadm server.
	err := a.bumpFolders(ctx, &m, size)
	if err != nil && ctx.Err() == nil {
		a.disableACLs()
		err = a.bumpFolders(ctx, &m, size)
	}

	// An incomplete bump stays in the Begun state, with the GUIDs of the
	// finished folders in m.BumpedFolders. A mailbox with no folders may still
	// receive some from the other server, so it's marked Empty. Only Done
	// satisfies IsBumpedTo, so the next use tries again in both cases.
	switch {
	case err != nil:
	case len(m.BumpedFolders) == 0:
		m.State = userfiles.Empty
	default:
		m.State, m.BumpedFolders = userfiles.Done, nil
	}
	return errors.Join(err, a.writeMarker(m))
}

// bumpFolders bumps the outstanding folders and adds each one's GUID to
// m.BumpedFolders once its counters are on disk. It saves the marker between
// batches, the first of which has the given size. It continues past broken
// folders and returns the first error.
//
// After a switchover, a mailbox may be exempt from the bump because we already
// know every UID that the other server used (exemption.go). In that case,
// provided that no folder has been bumped yet, all folders are added without
// being bumped.
func (a *account) bumpFolders(ctx context.Context, m *userfiles.Marker, size int) error {
	folders, firstErr := a.listFolders(ctx)
	isExempt := firstErr == nil && len(m.BumpedFolders) == 0 && a.isExempt(a.user, folders, m.Block)

	// Skip finished folders, since bumping them again would waste blocks. Put
	// INBOX first, because a delivery may time out before we get through the
	// rest.
	folders = slices.DeleteFunc(folders, func(f mailbox.Folder) bool { return slices.Contains(m.BumpedFolders, f.GUID) })
	if i := slices.IndexFunc(folders, func(f mailbox.Folder) bool { return f.Name == "INBOX" }); i > 0 {
		folders[0], folders[i] = folders[i], folders[0]
	}

	connections := 1
	if len(folders) > manyFolders {
		connections = maxConnections
	}

	for i, batch := range splitIntoBatches(folders, size) {
		if i > 0 {
			// Save our progress, in case withHardTimeout ends the process. The
			// other folders need their bump even if the disk is full.
			logError(a.writeMarker(*m))
			if ctx.Err() != nil {
				return cmp.Or(firstErr, ctx.Err())
			}
		}

		if !isExempt {
			var err error
			batch, err = a.bumpBatch(ctx, batch, m.Block, connections)
			firstErr = cmp.Or(firstErr, err)
		}
		// Sync exempt folders too, since replication may only just have written their counters.
		if err := a.makeDurable(ctx, batch); err != nil {
			return cmp.Or(firstErr, err)
		}
		for _, f := range batch {
			m.BumpedFolders = append(m.BumpedFolders, f.GUID)
		}
	}
	return firstErr
}

// splitIntoBatches starts with the given size, and doubles it up to batchSize.
func splitIntoBatches(folders []mailbox.Folder, size int) (batches [][]mailbox.Folder) {
	for len(folders) > size {
		batches, folders = append(batches, folders[:size]), folders[size:]
		size = min(2*size, batchSize)
	}
	return append(batches, folders)
}

// bumpBatch returns the folders that it managed to bump, and the first error.
func (a *account) bumpBatch(ctx context.Context, batch []mailbox.Folder, block uint64, connections int) (done []mailbox.Folder, _ error) {
	var firstErr error
	var mu sync.Mutex
	var wg sync.WaitGroup
	for share := range slices.Chunk(batch, len(batch)/connections+1) {
		wg.Go(func() {
			for _, f := range share {
				err := a.bumpFolder(ctx, f, block)
				mu.Lock()
				if err == nil {
					done = append(done, f)
				}
				firstErr = cmp.Or(firstErr, err)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return done, firstErr
}

func (a *account) bumpFolder(ctx context.Context, f mailbox.Folder, block uint64) error {
	change, err := planBump(f, block)
	if err := errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	if err = a.client().Update(ctx, f.Name, change); err == nil {
		return nil
	}

	// doveadm may have logged an error and still raised UIDNEXT. Repeating such
	// a bump at every login would soon use up the folder's UIDs.
	folders, _ := a.client().Status(ctx, f.Name) // on error, still returns the folders that work
	isBumped := func(now mailbox.Folder) bool { return now.GUID == f.GUID && now.UIDNext >= change.MinUIDNext }
	if slices.ContainsFunc(folders, isBumped) {
		logError(err)
		return nil
	}
	return err
}

// listFolders returns the user's folders, creating the deleted-mail folder if
// necessary. It may return a partial list along with an error.
func (a *account) listFolders(ctx context.Context) ([]mailbox.Folder, error) {
	folders, err := a.client().Status(ctx, a.FolderPatterns...)
	isNew, createErr := a.createExpunged(ctx, folders)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	logError(createErr) // not fatal: it can't cause UID reuse

	// List again to include the new deleted-mail folder. It needs a bump too,
	// because the other server may create its own. If there were no folders
	// before, return none so that the mailbox still counts as empty.
	if isNew && len(folders) > 0 {
		return a.client().Status(ctx, a.FolderPatterns...)
	}
	return folders, err
}

// createExpunged creates the deleted-mail folder (a.Expunged), where Dovecot
// keeps the messages that users delete. It skips that step if the folder is
// already in folders, and reports whether it was missing.
//
// Users must not have access to this folder. We create it up front because no
// ACL can stop a user from renaming another folder to that name.
func (a *account) createExpunged(ctx context.Context, folders []mailbox.Folder) (isNew bool, err error) {
	isNew = !slices.ContainsFunc(folders, func(f mailbox.Folder) bool { return f.Name == a.Expunged })
	if isNew {
		if err := a.client().Create(ctx, a.Expunged); err != nil && !doveadm.HasExitCode(err, doveadm.ExitNameTaken) {
			return isNew, err
		}
	}
	if a.Version == "2.3" {
		return isNew, nil
	}

	// On Dovecot 2.4, the folder also needs its own ACL file. The restrictions
	// in our configuration don't apply in a shared namespace, where the folder
	// could inherit INBOX's rights. Write the file directly, because after
	// "doveadm acl set", syncing would fail unless doveadm has the acl plugin
	// loaded.
	dir, err := a.client().LookupPath(ctx, mailbox.MailPath, a.Expunged)
	if err != nil {
		return isNew, err
	}
	return isNew, a.owner.impersonate(func() error { return userfiles.DenyAccess(dir) })
}
