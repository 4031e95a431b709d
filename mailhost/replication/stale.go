package replication

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// This file handles changes that "doveadm sync" can't replicate: a folder that
// was deleted and recreated, a folder that was moved beneath its own former
// name, or a deletion that's no longer in Dovecot's index log.
// deleteStaleFolders and removeStaleMessages prepare the passive server for a
// push. renewReplacedFolderIDs runs after a push, and fixFolderNames after one
// that left the servers different.
//
// A passive folder's source is the active folder with the same GUID. A folder
// keeps its GUID when it's renamed, but gets a new one if it's recreated.

// deleteStaleFolders deletes passive folders that no longer exist on the active
// server, which moves their mail to RemovedFolder. This includes folders that
// the user has deleted and recreated, which a push would fail to replace. f is
// the status of both servers.
//
// It's up to the caller to check for lost mail and run any merge first. To keep
// a passive folder, leave it out of f.
func (a *mailAccess) deleteStaleFolders(ctx context.Context, f statusBySide) error {
	current := f[a.active].byGUID()
	for _, name := range f[a.passive].names() {
		old := f[a.passive][name]
		_, isCurrent := current[old.GUID]
		_, isNameUsed := f[a.active][name]
		isReplacedByPush := isNameUsed && old.UIDNext == 1 // doveadm can replace a folder that was never used
		isStale := !isCurrent && !isReplacedByPush
		// Leave INBOX alone in every format. A Maildir's can't be deleted, and
		// Dovecot recreates any other immediately. A spare folder is meant to exist
		// only on the passive server (see reseed_folder.go).
		mustStay := name == "INBOX" || a.isSpare(name)
		if !isStale || mustStay {
			continue
		}

		if err := a.confirmRolesUnchanged(ctx); err != nil {
			return err
		}
		if err := a.clientOn(a.passive).Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// fixFolderNames renames passive folders to match their sources. If the user
// moves a folder beneath its own former name, such as from "a" to "a/b",
// doveadm leaves it with a temporary name that no later push corrects.
func (j *job) fixFolderNames(ctx context.Context) error {
	if j.checkpoint.NeedsMerge { // the user may have renamed folders on the passive server
		return nil
	}
	f, err := j.readFolders(ctx)
	if err != nil {
		return err
	}

	sources := f[j.active].byGUID()
	passive := f[j.passive]
	// A folder that already has the right name counts as taking that name, so
	// this only matches misnamed folders whose correct name is free.
	isMisnamed := func(name string) bool {
		source, hasSource := sources[passive[name].GUID]
		_, isNameTaken := passive[source.Name]
		canTakeName := hasSource && !isNameTaken
		return canTakeName && name != "INBOX"
	}

	// A rename also moves subfolders, and may move other folders out of the
	// way, so allow two renames per folder.
	for range 2 * len(passive) {
		names := passive.names()
		i := slices.IndexFunc(names, isMisnamed)
		if i < 0 {
			break
		}

		if err := j.fixFolderName(ctx, passive, sources[passive[names[i]].GUID]); err != nil {
			return err
		}
		if passive, err = j.readStatus(ctx, j.passive, j.FolderPatterns...); err != nil {
			return err
		}
	}
	return nil
}

// fixFolderName renames the passive copy of source to source.Name. passive is
// the passive server's status.
func (j *job) fixFolderName(ctx context.Context, passive status, source folder) error {
	rename := func() error {
		if err := j.confirmRolesUnchanged(ctx); err != nil {
			return err
		}
		// doveadm may have left an empty directory with that name. If we can't
		// delete it, Rename will report the conflict.
		_ = j.clientOn(j.passive).DeleteIfEmpty(ctx, source.Name)
		return j.clientOn(j.passive).Rename(ctx, passive.byGUID()[source.GUID].Name, source.Name)
	}
	err := rename()
	if !doveadm.HasExitCode(err, doveadm.ExitNameTaken) {
		return err
	}

	// The leftover directory can't be deleted while it has subfolders, so move
	// them to temporary names at the top of the user's namespace, until
	// fixFolderNames renames them back. The hierarchy separator may be "/" or ".".
	isBelow := func(name string) bool {
		return strings.HasPrefix(name, source.Name+"/") || strings.HasPrefix(name, source.Name+".")
	}
	// The call to rename has just confirmed the roles. Moving a folder also
	// moves its subfolders, so reread the status each time.
	for range len(passive) {
		names := passive.names()
		i := slices.IndexFunc(names, isBelow)
		if i < 0 {
			break
		}

		if err := j.clientOn(j.passive).Rename(ctx, names[i], j.Prefix+"Mailraft-moved-"+rand.Text()[:8]); err != nil {
			return err
		}
		if passive, err = j.readStatus(ctx, j.passive, j.FolderPatterns...); err != nil {
			return err
		}
	}
	return rename()
}

// removeStaleMessages expunges passive messages that are no longer in the same
// folder on the active server, which moves them to RemovedFolder.
//
// doveadm only learns about deletions from the index log, which "doveadm
// force-resync" discards. It would then treat these messages as new mail on the
// passive server, and renumber the rest of the folder.
func (j *job) removeStaleMessages(ctx context.Context, passive status) error {
	if j.checkpoint.NeedsMerge || passive.countMessages() == 0 { // if a merge is due, such messages may be new mail
		return nil
	}
	active, err := j.readStatus(ctx, j.active, j.FolderPatterns...)
	if err != nil {
		return err
	}

	current := active.byGUID()
	for _, name := range passive.names() {
		copied := passive[name]
		source, exists := current[copied.GUID]
		// Listing a folder is expensive, so skip it unless messages have left
		// the source since it was copied. The passive folder's counters serve
		// as an earlier snapshot of the source's.
		hasDepartures := exists && source.countDepartedSince(copied) != 0
		if !hasDepartures || copied.Messages == 0 {
			continue
		}

		stale, err := j.findStaleMessages(ctx, source, copied)
		if err == nil && len(stale) > 0 {
			err = j.confirmRolesUnchanged(ctx)
		}
		if err != nil {
			return err
		}
		for _, q := range buildQueries(stale) {
			if err := j.clientOn(q.side).Expunge(ctx, q.Query); err != nil {
				return err
			}
		}
	}
	return nil
}

// findStaleMessages returns the messages in a passive folder (copied) whose
// UIDs have been expunged from its counterpart on the active server (source).
func (j *job) findStaleMessages(ctx context.Context, source, copied folder) (copies, error) {
	if err := j.acquireListingSlot(ctx); err != nil {
		return nil, err
	}

	onPassive, passiveErr := j.fetchFolders(ctx, []Side{j.passive}, indexedFields, copied.Name)
	onActive, activeErr := j.fetchFolders(ctx, []Side{j.active}, indexedFields, source.Name)
	now, err := j.readStatus(ctx, j.active, source.Name)
	if err := errors.Join(passiveErr, activeErr, err); err != nil {
		return nil, err
	}
	// now was read after the listings. If the folder was renamed or deleted in
	// the meantime, they prove nothing.
	if now[source.Name].GUID != source.GUID {
		return nil, nil
	}

	// A message has been expunged if its UID is below the source's UIDNEXT but
	// isn't in use there.
	isPresent := map[copyKey]bool{}
	for _, m := range onActive {
		isPresent[m.uidKey()] = true
	}
	return onPassive.filter(func(m message) bool { return m.wasAlreadyIn(source) && !isPresent[m.uidKey()] }), nil
}

// replacedFolders returns the folders that have the same name as in prev, but a
// different GUID.
func (now status) replacedFolders(prev status) (replaced []folder) {
	for name, f := range now {
		if old, existed := prev[name]; existed && old.GUID != f.GUID {
			replaced = append(replaced, f)
		}
	}
	return replaced
}

// renewReplacedFolderIDs handles folders that the user deleted and recreated
// just as a push was starting, which doveadm confuses with their predecessors.
// It gives each one a new GUID and UIDVALIDITY on the active server, and
// returns an error if there were any, so that the job pushes again. before is
// the active server's status before the push, and after is that of both servers
// after it.
//
// There are two symptoms:
//
//   - The new folder has the old UIDVALIDITY, even though its UIDs restart at 1.
//     doveadm writes the old value to the active server even in a one-way sync.
//   - The passive folder's UIDNEXT is ahead of its source's, because doveadm
//     gave the new GUID to the passive folder of the same name, old mail and
//     all. This also happens if the user renamed the old folder instead of
//     deleting it.
func (j *job) renewReplacedFolderIDs(ctx context.Context, before status, after statusBySide) (err error) {
	existed, copied := before.byGUID(), after[j.passive].byGUID()
	for _, name := range after[j.active].names() {
		f := after[j.active][name]
		old, isNameOld := before[name]
		_, isGUIDOld := existed[f.GUID]

		isReplaced := isNameOld && old.GUID != f.GUID
		hasOldValidity := isReplaced && old.UIDValidity == f.UIDValidity
		isCreated := !isGUIDOld && name != "INBOX"
		hasOldMail := isCreated && copied[f.GUID].UIDNext > f.UIDNext
		if hasOldValidity || hasOldMail {
			updateErr := j.clientOn(j.active).Update(ctx, f.Name, mailbox.Change{GUID: newGUID(), UIDValidity: f.nextUIDValidity()})
			err = errors.Join(err, updateErr, fmt.Errorf("folder %s was replaced during sync", f.Name))
		}
	}
	return err
}
