package replication

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication/duplicate"
)

// A failover can cause a message to be delivered twice. Both deliveries have
// the same queue ID in their stamps, but different activations. This file finds
// them, and package duplicate decides which one to remove.
//
// We remove a copy by moving it to Expunged. It's first tagged with
// mail.DuplicateKeyword, so that its tombstone won't be mistaken for a deletion
// by the user.

// step is a duplicate.Step expressed in messages. loser holds the copies to
// remove, and keeper the corresponding copies of the delivery that stays, or
// none if the user deleted it. Both hold only visible copies (see isVisible),
// which may be on either server.
//
// Applying the step adds loser's flags to keeper, moves keeper to folder if
// that is set (to preserve where the loser was filed), and removes loser.
type step struct {
	loser, keeper copies
	folder        string
}

// chooseStep returns the next deduplication step, or the zero value if there is
// nothing to do. all holds the copies that share one queue ID.
func chooseStep(all copies) step {
	entries := make(duplicate.Entries, len(all))
	for i, m := range all {
		entries[i] = m.duplicateEntry()
		entries[i].Index = i
	}
	resolve := func(chosen duplicate.Entries) (found copies) {
		for _, e := range chosen {
			found = append(found, all[e.Index])
		}
		return found
	}

	s := duplicate.ChooseStep(entries)
	return step{loser: resolve(s.Losers), keeper: resolve(s.Keepers), folder: s.Folder}
}

// duplicateEntry converts m for package duplicate. That package would take a
// copy in RemovedFolder for a live one, but deduplicate only lists the user's
// own folders.
func (m message) duplicateEntry() duplicate.Entry {
	return duplicate.Entry{
		Server: int(m.side), Folder: m.Folder, UID: int64(m.UID), IsTombstone: m.isExpunged, Flags: m.Flags,
		Stamp: m.stamp, Received: int64(m.Received), Saved: int64(m.Saved),
	}
}

// isVisible reports whether m is outside Expunged and isn't flagged \Deleted.
// It doesn't exclude copies in RemovedFolder.
func (m message) isVisible() bool { return m.duplicateEntry().IsVisible() }

// deduplicate removes duplicates among the user's messages received within
// maxAge, on the servers listed in sides. It returns an up-to-date listing of
// those messages, including the tombstones in Expunged.
//
// A message can need several steps, each of which changes the mailbox. Every
// pass therefore starts with a new listing and applies one step per message.
func (j *job) deduplicate(ctx context.Context, sides []Side, maxAge time.Duration) (copies, error) {
	const (
		maxSteps  = 10 // per message; the next sync picks up the rest
		batchSize = 20 // duplicated messages at a time; bounds the window for races with the user
	)

	for pass := 0; ; pass++ {
		all, err := j.fetchRecent(ctx, sides, maxAge)
		if err != nil || pass == maxSteps {
			return all, err
		}

		hasChanged := false
		for batch := range slices.Chunk(findDuplicates(all), batchSize) {
			steps, err := j.confirmSteps(ctx, batch)
			if err == nil {
				err = j.applySteps(ctx, steps)
			}
			if err != nil {
				return nil, err
			}
			hasChanged = hasChanged || len(steps) > 0
		}
		if !hasChanged {
			return all, nil
		}
	}
}

// findDuplicates groups messages by queue ID and returns the groups that need a
// deduplication step. It ignores messages without a stamp.
func findDuplicates(all copies) (duplicates []copies) {
	for _, group := range all.groupBy(func(m message) string { return m.stamp.ID.String() }) {
		if !group[0].stamp.ID.IsZero() && len(chooseStep(group).loser) > 0 {
			duplicates = append(duplicates, group)
		}
	}
	return duplicates
}

// confirmSteps checks that the suspected duplicates in batch, which come from
// findDuplicates, really are the same message. A stamp is just a header, so
// matching stamps alone don't justify removing one. It returns a step for each
// group whose copies all have the same sender, subject and body. It skips a
// group if any copy has left its folder, because the listing is then out of
// date.
func (a *mailAccess) confirmSteps(ctx context.Context, batch []copies) (steps []step, err error) {
	hashes := [2]map[copyKey]string{{}, {}}
	for _, m := range slices.Concat(batch...) {
		q := mailbox.InFolder(m.Folder, m.FolderGUID).WithUIDs(fmt.Sprint(m.UID))
		if hashes[m.side][m.uidKey()], err = a.clientOn(m.side).HashContent(ctx, q); err != nil {
			return nil, err
		}
	}

	// Hashing takes a command per copy, so check afterwards that they all still exist.
	exists := [2]map[copyKey]bool{{}, {}}
	for _, q := range buildQueries(slices.Concat(batch...)) {
		present, err := a.fetch(ctx, []Side{q.side}, "mailbox-guid uid", q.Query)
		if err != nil {
			return nil, err
		}
		for _, m := range present {
			exists[m.side][m.uidKey()] = true
		}
	}

	for _, all := range batch {
		first := hashes[all[0].side][all[0].uidKey()]
		differs := func(m message) bool { return !exists[m.side][m.uidKey()] || hashes[m.side][m.uidKey()] != first }
		if !all.has(differs) {
			steps = append(steps, chooseStep(all))
		}
	}
	return steps, nil
}

// applySteps carries out steps, each of which must be for a different message.
// It's safe to interrupt, because the losers stay visible until the last
// command, by which time the keepers have their flags and folder.
func (j *job) applySteps(ctx context.Context, steps []step) error {
	// Group the keepers so that each command handles many messages.
	var losers copies
	byFlags, byFolder := map[string]copies{}, map[string]copies{}
	for _, s := range steps {
		j.Logger.Info("removing duplicate message", "mailbox", j.user, "id", s.loser[0].stamp.ID, "folder", s.loser[0].Folder)
		losers = append(losers, s.loser...)
		for _, m := range s.keeper {
			if flags := s.missingFlags(m); flags != "" {
				byFlags[flags] = append(byFlags[flags], m)
			}
			if s.folder != "" {
				folder, err := j.resolveFolder(ctx, s, m.side)
				if err != nil {
					return err
				}
				if folder != m.Folder {
					byFolder[folder] = append(byFolder[folder], m)
				}
			}
		}
	}

	for _, flags := range slices.Sorted(maps.Keys(byFlags)) {
		if err := j.addFlags(ctx, byFlags[flags], flags); err != nil {
			return err
		}
	}
	for _, folder := range slices.Sorted(maps.Keys(byFolder)) {
		if err := j.transfer(ctx, byMove, folder, buildQueries(byFolder[folder])...); err != nil {
			return err
		}
	}
	if err := j.addFlags(ctx, losers, mail.DuplicateKeyword); err != nil {
		return err
	}
	return j.transfer(ctx, byMove, j.Expunged, buildQueries(losers)...)
}

// resolveFolder returns the name that s.folder has on the given side. It differs
// if the user has renamed the folder on one server.
func (a *mailAccess) resolveFolder(ctx context.Context, s step, on Side) (string, error) {
	filed := s.loser.filter(func(m message) bool { return m.Folder == s.folder && m.side != on })
	if len(filed) == 0 {
		return s.folder, nil
	}
	folders, err := a.readStatus(ctx, on, a.FolderPatterns...)
	return cmp.Or(folders.byGUID()[filed[0].FolderGUID].Name, s.folder), err
}

// missingFlags returns the loser's flags and keywords that keeper doesn't have,
// separated by spaces.
func (s step) missingFlags(keeper message) string {
	var flags []string
	for _, m := range s.loser {
		flags = append(flags, strings.Fields(m.Flags)...)
	}
	slices.Sort(flags)

	isNotNeeded := func(flag string) bool {
		isInternal := flag == `\Recent` || flag == mail.DuplicateKeyword
		return isInternal || keeper.hasFlag(flag)
	}
	return strings.Join(slices.DeleteFunc(slices.Compact(flags), isNotNeeded), " ")
}
