package replication

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm/mailbox"
)

// This file restores what a mailbox holds besides mail: folders, ACLs,
// subscriptions and Sieve scripts. A suspended mailbox isn't replicated, so a
// setting that only the passive server has may have been lost, or the user may
// have removed it since. Anything that gives mail to other people, meaning an
// ACL entry or an active script, is therefore only restored along with a lost
// folder or a wiped mailbox.

// restoreSettings copies the settings that the active mailbox is missing from
// the passive one. Call it before restoring mail, and don't go on if it returns
// err, because a folder may have the wrong ACL. incomplete describes failures
// that needn't block the recovery.
func (j *job) restoreSettings(ctx context.Context) (incomplete, err error) {
	f, err := j.readFolders(ctx)
	if err := errors.Join(err, j.confirmRolesUnchanged(ctx)); err != nil {
		return nil, err
	}

	onActive := f[j.active].byGUID()
	survives := func(name string) bool { return onActive[f[j.passive][name].GUID].GUID != "" }
	wasRenamed := func(name string) bool { return survives(name) && onActive[f[j.passive][name].GUID].Name != name }

	// A mailbox was wiped if none of its folders has survived. Indexes on another
	// disk can preserve some folders, though not their ACLs, so it's also enough
	// to have lost all mail, unless a Maildir lost nothing but message files.
	isGone := func(name string) bool { return !survives(name) }
	hasLostDirectories := strings.HasSuffix(j.Format, "dbox") || slices.ContainsFunc(f[j.passive].names(), isGone)
	isWiped := j.checkpoint.IsEmptied[j.active] && hasLostDirectories || !slices.ContainsFunc(f[j.passive].names(), survives)

	if isWiped {
		names := slices.DeleteFunc(f[j.passive].names(), func(name string) bool {
			isOurs := name == j.Expunged || j.isSpare(name) || strings.HasPrefix(name, j.Prefix+stagingPrefix)
			return isOurs || wasRenamed(name)
		})
		if err := j.recreateFolders(ctx, names); err != nil {
			return nil, err
		}
		for _, name := range names {
			incomplete = errors.Join(incomplete, j.addMissingACLEntries(ctx, name))
		}
	}

	onlyOn, listErr := j.diffSubscriptions(ctx)
	subscribeErr := j.clientOn(j.active).Subscribe(ctx, slices.DeleteFunc(onlyOn[j.passive], wasRenamed))
	incomplete = errors.Join(incomplete, listErr, subscribeErr, j.restoreScripts(ctx, isWiped))
	if incomplete != nil {
		incomplete = fmt.Errorf("the mail was recovered, but you need to restore some settings by hand: %w", incomplete)
	}
	return incomplete, nil
}

// recreateFolders creates those of the named folders that the active server is
// missing or no longer lists (see revive.go). Rather than inherit an ACL, each
// gets the one it has on the passive server, or none if it's gone there too.
func (j *job) recreateFolders(ctx context.Context, names []string) error {
	var created []string
	for _, name := range names {
		if j.clientOn(j.active).Create(ctx, name) == nil { // usually fails because the folder exists
			created = append(created, name)
		}
	}
	if !j.replicatesACLs() {
		return nil
	}

	onPassive, err := j.readStatus(ctx, j.passive, j.FolderPatterns...)
	for _, name := range created {
		var wanted mailbox.ACL
		var passiveErr error
		if _, exists := onPassive[name]; exists {
			wanted, passiveErr = j.clientOn(j.passive).ReadACL(ctx, name)
		}
		// Even after an error, remove the inherited entries. A second recovery
		// wouldn't know that the folder is new.
		inherited, activeErr := j.clientOn(j.active).ReadACL(ctx, name)
		err = errors.Join(err, passiveErr, activeErr, j.clientOn(j.active).ChangeACL(ctx, name, inherited, wanted))
	}
	return err
}

// addMissingACLEntries copies a passive folder's ACL entries to the active
// folder of the same name, unless that has an entry for the same identifier.
func (j *job) addMissingACLEntries(ctx context.Context, name string) error {
	if !j.replicatesACLs() {
		return nil
	}

	wanted, passiveErr := j.clientOn(j.passive).ReadACL(ctx, name)
	found, activeErr := j.clientOn(j.active).ReadACL(ctx, name)
	if err := errors.Join(passiveErr, activeErr); err != nil {
		return err
	}
	maps.Copy(wanted, found)
	return j.clientOn(j.active).ChangeACL(ctx, name, found, wanted)
}

// restoreScripts copies the Sieve scripts that only the passive server has. The
// one that's active there is activated if mayActivate is set and the user
// hasn't chosen another.
func (j *job) restoreScripts(ctx context.Context, mayActivate bool) error {
	present, activeErr := j.clientOn(j.active).ListScripts(ctx)
	saved, err := j.clientOn(j.passive).ListScripts(ctx)
	if err := errors.Join(activeErr, err); err != nil {
		return err
	}

	hasActive := slices.ContainsFunc(present, func(s mailbox.Script) bool { return s.Active != "" })
	hasChosen := hasActive && !j.hasOnlyDefaultScript(ctx, present, saved)
	for _, s := range saved {
		if slices.ContainsFunc(present, func(other mailbox.Script) bool { return other.Name == s.Name }) {
			continue
		}
		if hasChosen || !mayActivate {
			s.Active = ""
		}
		if copyErr := j.clientOn(j.passive).CopyScript(ctx, s, j.clientOn(j.active)); copyErr != nil {
			err = errors.Join(err, fmt.Errorf("cannot copy Sieve script %q from the passive server: %w", s.Name, copyErr))
		}
	}
	return err
}

// hasOnlyDefaultScript reports whether present, the active server's scripts,
// holds just the one that the site gives to every empty mailbox. Dovecot doesn't
// label it, but the passive server has the same text among its scripts, saved.
func (j *job) hasOnlyDefaultScript(ctx context.Context, present, saved []mailbox.Script) bool {
	if len(present) != 1 || !slices.ContainsFunc(saved, func(s mailbox.Script) bool { return s.Name == present[0].Name }) {
		return false
	}

	onActive, activeErr := j.clientOn(j.active).ReadScript(ctx, present[0].Name)
	onPassive, passiveErr := j.clientOn(j.passive).ReadScript(ctx, present[0].Name)
	return activeErr == nil && passiveErr == nil && bytes.Equal(onActive, onPassive)
}
