package replication

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// doveadm cannot follow each change of the active server: a folder that was replaced or moved below its former name, or a deletion that
// the log of the index has lost. This file makes these changes on the passive server itself.

// deleteStaleFolders deletes the folders that only the passive server has, or that the user has deleted and created again. A
// push fails to replace these. Their mail goes to RemovedFolder.
func (a *account) deleteStaleFolders(ctx context.Context, f folders) error {
	current := f[a.active].byGUID()
	for _, name := range f[a.passive].listNames() {
		old := f[a.passive][name]
		_, isCurrent := current[old.GUID]
		_, isNameUsed := f[a.active][name]
		isReplacedByPush := isNameUsed && old.UIDNext == 1 // it was never used
		isStale := !isCurrent && !isReplacedByPush
		mustStay := name == "INBOX" || a.isSpare(name)
		if !isStale || mustStay {
			continue
		}

		if err := a.confirmRoles(ctx); err != nil {
			return err
		}
		if err := a.on(a.passive).Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// renameStrayFolders gives the passive folders the names that they have on the active server. doveadm cannot follow a folder that
// the user has moved below its former name. It leaves a temporary name, which no later push corrects.
func (j *job) renameStrayFolders(ctx context.Context) error {
	if j.last.NeedsMerge { // the user may have renamed the folder on the passive server
		return nil
	}
	f, err := j.readFolders(ctx)
	if err != nil {
		return err
	}

	wanted := f[j.active].byGUID()
	passive := f[j.passive]
	isStray := func(name string) bool {
		source, hasSource := wanted[passive[name].GUID]
		_, isNameTaken := passive[source.Name]
		canTakeName := hasSource && !isNameTaken
		return canTakeName && name != "INBOX"
	}

	// A renaming takes subfolders along, and may move others out of the way. So a folder can need two passes.
	for range 2 * len(passive) {
		names := passive.listNames()
		i := slices.IndexFunc(names, isStray)
		if i < 0 {
			break
		}

		if err := j.renameStray(ctx, passive, wanted[passive[names[i]].GUID]); err != nil {
			return err
		}
		if passive, err = j.readStatus(ctx, j.passive, j.Patterns...); err != nil {
			return err
		}
	}
	return nil
}

// renameStray gives the passive copy of a folder the name of its source.
func (j *job) renameStray(ctx context.Context, passive status, source folder) error {
	rename := func() error {
		if err := j.confirmRoles(ctx); err != nil {
			return err
		}
		// doveadm may have left an empty directory with that name. If it stays in the way, the renaming reports that.
		_ = j.on(j.passive).DeleteIfEmpty(ctx, source.Name)
		return j.on(j.passive).Rename(ctx, passive.byGUID()[source.GUID].Name, source.Name)
	}
	err := rename()
	if !doveadm.HasExitCode(err, doveadm.ExitNameTaken) {
		return err
	}

	// That directory stays as long as it has subfolders. They get temporary names, which makes them strays too.
	isBelow := func(name string) bool {
		return strings.HasPrefix(name, source.Name+"/") || strings.HasPrefix(name, source.Name+".")
	}
	for range len(passive) {
		names := passive.listNames()
		i := slices.IndexFunc(names, isBelow)
		if i < 0 {
			break
		}

		if err := j.on(j.passive).Rename(ctx, names[i], j.Prefix+"Mailraft-moved-"+rand.Text()[:8]); err != nil {
			return err
		}
		if passive, err = j.readStatus(ctx, j.passive, j.Patterns...); err != nil {
			return err
		}
	}
	return rename()
}

// removeStaleMessages moves the messages of the passive server to RemovedFolder that have left their folder on the active one.
// doveadm knows of such a change only from the log of the index, which "doveadm force-resync" discards. It would then take the
// messages for new mail of the passive server, and give other UIDs to the rest of their folder.
func (j *job) removeStaleMessages(ctx context.Context, passive status) error {
	if j.last.NeedsMerge || passive.countMessages() == 0 { // a merge may have left new mail of the passive server behind
		return nil
	}
	active, err := j.readStatus(ctx, j.active, j.Patterns...)
	if err != nil {
		return err
	}

	current := active.byGUID()
	for _, name := range passive.listNames() {
		copied := passive[name]
		source, exists := current[copied.GUID]
		hasShrunk := exists && source.countLeftSince(copied) != 0
		if !hasShrunk || copied.Messages == 0 {
			continue
		}

		stale, err := j.findStaleMessages(ctx, source, copied)
		if err == nil && len(stale) > 0 {
			err = j.confirmRoles(ctx)
		}
		if err != nil {
			return err
		}
		for _, q := range buildQueries(stale) {
			if err := j.on(q.side).Expunge(ctx, q.Query); err != nil {
				return err
			}
		}
	}
	return nil
}

// findStaleMessages returns the messages of a passive folder whose UIDs have left its source on the active server.
func (j *job) findStaleMessages(ctx context.Context, source, copied folder) (copies, error) {
	if err := j.beginListing(ctx); err != nil {
		return nil, err
	}

	onPassive, passiveErr := j.fetchFolders(ctx, []Side{j.passive}, placeFields, copied.Name)
	onActive, activeErr := j.fetchFolders(ctx, []Side{j.active}, placeFields, source.Name)
	now, err := j.readStatus(ctx, j.active, source.Name)
	if err := errors.Join(passiveErr, activeErr, err); err != nil {
		return nil, err
	}
	if now[source.Name].GUID != source.GUID {
		return nil, nil // the user has renamed or deleted the folder, so its listing proves nothing
	}

	isPresent := map[place]bool{}
	for _, m := range onActive {
		isPresent[m.slot()] = true
	}
	return onPassive.with(func(m message) bool { return m.isBefore(source) && !isPresent[m.slot()] }), nil
}

// findReplaced returns the folders that have another GUID than those of the same name in an older status.
func (now status) findReplaced(was status) (replaced []folder) {
	for name, f := range now {
		if old, existed := was[name]; existed && old.GUID != f.GUID {
			replaced = append(replaced, f)
		}
	}
	return replaced
}

// reseedReplaced returns an error if the user has deleted a folder and created it again while a push began. Even a push in one
// direction then gives the old UIDVALIDITY to the new folder, whose UIDs begin at 1. So that folder gets a new identity.
//
// doveadm also gives the GUID of the new folder to a passive folder of that name, with all its old mail. The passive folder
// has then used more UIDs than its source. This shows the case also if the user has renamed the old folder.
func (j *job) reseedReplaced(ctx context.Context, before status, after folders) (err error) {
	existed, copied := before.byGUID(), after[j.passive].byGUID()
	for _, name := range after[j.active].listNames() {
		f := after[j.active][name]
		old, isNameOld := before[name]
		_, isOld := existed[f.GUID]

		isReplaced := isNameOld && old.GUID != f.GUID
		hasOldValidity := isReplaced && old.UIDValidity == f.UIDValidity
		isCreated := !isOld && name != "INBOX"
		hasOldMail := isCreated && copied[f.GUID].UIDNext > f.UIDNext
		if hasOldValidity || hasOldMail {
			validity := max(f.UIDValidity+1, number(time.Now().Unix()))
			failure := j.on(j.active).Update(ctx, f.Name, mailbox.Change{GUID: newGUID(), UIDValidity: validity})
			err = errors.Join(err, failure, fmt.Errorf("folder %s was replaced during sync", f.Name))
		}
	}
	return err
}
