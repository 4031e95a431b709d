package replication

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"mailraft/internal/mail"
	"mailraft/mailhost/doveadm/mailbox"
	"mailraft/mailhost/replication/duplicate"
)

// This file removes the duplicates that a failover causes: deliveries whose stamps have the same queue id. Package duplicate
// decides which of them goes. That one gets mail.DuplicateKeyword, and moves to the folder for deleted mail.

// step is a duplicate.Step with the messages that its entries stand for.
type step struct {
	loser, keeper copies
	folder        string
}

// chooseStep returns the next step for the copies of one message, or the zero step.
func chooseStep(all copies) step {
	entries := make(duplicate.Entries, len(all))
	for i, m := range all {
		entries[i] = m.entry()
		entries[i].Index = i
	}
	findCopies := func(chosen duplicate.Entries) (found copies) {
		for _, e := range chosen {
			found = append(found, all[e.Index])
		}
		return found
	}

	s := duplicate.ChooseStep(entries)
	return step{loser: findCopies(s.Losers), keeper: findCopies(s.Keepers), folder: s.Folder}
}

func (m message) entry() duplicate.Entry {
	return duplicate.Entry{
		Server: int(m.side), Folder: m.Folder, UID: int64(m.UID), IsTombstone: m.isExpunged, Flags: m.Flags,
		Stamp: m.stamp, Received: int64(m.Received), Saved: int64(m.Saved),
	}
}

func (m message) isVisible() bool { return m.entry().IsVisible() }

// deduplicate removes the duplicates among the messages that some sides have received within a time, and returns these
// messages as they are afterwards.
func (a *account) deduplicate(ctx context.Context, sides []Side, age time.Duration) (copies, error) {
	const (
		maxSteps  = 10 // for one message; the next synchronization continues
		batchSize = 20 // limits the memory for bodies, and the time in which a user can act unnoticed
	)

	for pass := 0; ; pass++ {
		all, err := a.fetchRecent(ctx, sides, age)
		if err != nil || pass == maxSteps {
			return all, err
		}

		hasChanged := false
		for batch := range slices.Chunk(findDuplicates(all), batchSize) {
			steps, err := a.confirmSteps(ctx, batch)
			if err == nil {
				err = a.takeSteps(ctx, steps)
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

// findDuplicates returns the copies of each message for which there is a step to take.
func findDuplicates(all copies) (duplicates []copies) {
	for _, same := range all.sortInto(func(m message) string { return m.stamp.ID.String() }) {
		if !same[0].stamp.ID.IsZero() && len(chooseStep(same).loser) > 0 {
			duplicates = append(duplicates, same)
		}
	}
	return duplicates
}

// confirmSteps returns the steps for the messages whose copies all have the same sender, subject and body.
// It leaves a message out if a copy has left its folder, because the decision is then out of date.
func (a *account) confirmSteps(ctx context.Context, batch []copies) (steps []step, err error) {
	type content struct {
		From    string `json:"hdr.from"`
		Subject string `json:"hdr.subject"`
		Body    string `json:"Body"`
	}
	type row struct {
		FolderGUID string `json:"mailbox-guid"`
		UID        number `json:"UID"`
		content
	}

	// Read the content of all copies.
	contents := [2]map[place]content{{}, {}}
	for _, q := range buildQueries(slices.Concat(batch...)) {
		rows, err := mailbox.Fetch[row](ctx, a.on(q.side), "mailbox-guid uid hdr.from hdr.subject body", q.Query, mailbox.LongListing)
		if err != nil {
			return nil, err
		}
		for _, r := range rows {
			contents[q.side][place{folderGUID: r.FolderGUID, uid: r.UID}] = r.content
		}
	}

	// A stamp is only a header field, so equal stamps alone must not cost a message.
	findContent := func(m message) (content, bool) {
		c, exists := contents[m.side][m.slot()]
		return c, exists
	}
	for _, all := range batch {
		first, _ := findContent(all[0])
		differs := func(m message) bool {
			c, exists := findContent(m)
			return !exists || c != first
		}
		if !all.has(differs) {
			steps = append(steps, chooseStep(all))
		}
	}
	return steps, nil
}

// takeSteps takes steps for different messages. The order of the commands makes an interruption
// harmless: the losers go last, and are marked before they go.
func (a *account) takeSteps(ctx context.Context, steps []step) error {
	// Group the keepers, so that one command serves many messages.
	var losers copies
	byFlags, byFolder := map[string]copies{}, map[string]copies{}
	for _, s := range steps {
		a.Logger.Info("removing duplicate message", "mailbox", a.user, "id", s.loser[0].stamp.ID, "folder", s.loser[0].Folder)
		losers = append(losers, s.loser...)
		for _, m := range s.keeper {
			if flags := s.findMissingFlags(m); flags != "" {
				byFlags[flags] = append(byFlags[flags], m)
			}
			if s.folder != "" {
				byFolder[s.folder] = append(byFolder[s.folder], m)
			}
		}
	}

	for _, flags := range slices.Sorted(maps.Keys(byFlags)) {
		if err := a.addFlags(ctx, byFlags[flags], flags); err != nil {
			return err
		}
	}
	for _, folder := range slices.Sorted(maps.Keys(byFolder)) {
		if err := a.transfer(ctx, byMove, folder, buildQueries(byFolder[folder])...); err != nil {
			return err
		}
	}
	if err := a.addFlags(ctx, losers, mail.DuplicateKeyword); err != nil {
		return err
	}
	return a.transfer(ctx, byMove, a.Expunged, buildQueries(losers)...)
}

// findMissingFlags returns the flags and keywords of the loser that a keeper lacks, separated by spaces.
func (s step) findMissingFlags(keeper message) string {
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
