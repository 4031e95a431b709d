package dovecot

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"mailraft/internal/mail"
)

// prepareSync keeps the next synchronization from losing or doubling mail. recent are the recent messages of both servers.
func (a *account) prepareSync(ctx context.Context, f folders, recent []message) error {
	if f.hasOnlyGrown(a.settled) {
		return a.putDoubleMovesAway(ctx, recent)
	}
	all, err := a.fetchMessages(ctx, f, "mailbox mailbox-guid uid guid flags", "all")
	if err != nil {
		return err
	}
	if err := a.keepSpares(ctx, f, findEndangered(f, all, recent)); err != nil {
		return err
	}
	return a.putDoubleMovesAway(ctx, all)
}

// keepSpares copies each message to mail.ExpungedFolder whose last copy the next synchronization may delete.
//
// "doveadm sync" repeats on one server what has vanished on the other, and cannot tell a deletion from a file that
// a damaged disk has lost. A user's deletion leaves a copy in the folder for deleted mail, so it needs no spare.
func (a *account) keepSpares(ctx context.Context, f folders, endangered []message) error {
	for batch := range slices.Chunk(endangered, uidsMax) {
		a.pair.Logger.Info("keeping spare copies of messages that only one server has", "mailbox", a.user, "messages", len(batch))
		for _, q := range buildQueries(batch) {
			if err := a.copyToExpunged(ctx, f, q); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyToExpunged makes spare copies. They get the keyword of twins, so that they do not look like mail that the user has deleted.
func (a *account) copyToExpunged(ctx context.Context, f folders, q query) error {
	if err := a.transfer(ctx, "copy", q, a.pair.expunged); err != nil {
		return err
	}
	firstUID := cmp.Or(f[q.side][a.pair.expunged].UIDNext, "1")
	_, err := a.run(ctx, q.side, "flags add", "--", mail.TwinKeyword, "mailbox", a.pair.expunged, "uid", fmt.Sprintf("%s:*", firstUID))
	return err
}

// hasOnlyGrown reports whether no folder has lost a message since an earlier status. It returns false if there is none.
func (f folders) hasOnlyGrown(earlier folders) bool {
	countRemoved := func(x folder) int64 { return toInt(x.UIDNext) - toInt(x.Messages) }
	for s := range earlier {
		for name, was := range earlier[s] {
			if now := f[s][name]; now.GUID != was.GUID || countRemoved(now) != countRemoved(was) {
				return false
			}
		}
	}
	return len(earlier[local]) > 0
}

// findEndangered returns the messages that only one server has, and that the other one may have had before.
func findEndangered(f folders, all, recent []message) (endangered []message) {
	type place struct {
		side side
		guid string
	}
	isSafe, isRecent := map[place]bool{}, map[string]bool{}
	for _, m := range all {
		isSafe[place{m.side.other(), m.GUID}] = true
		if m.isExpunged {
			isSafe[place{m.side, m.GUID}] = true
		}
	}
	for _, m := range recent {
		isRecent[m.GUID] = true
	}
	nextUID := map[place]int64{}
	for s := range f {
		for _, x := range f[s] {
			nextUID[place{side(s), x.GUID}] = toInt(x.UIDNext)
		}
	}
	wereSynchronized := f[local]["INBOX"].GUID == f[peer]["INBOX"].GUID
	for _, m := range all {
		next, hasFolder := nextUID[place{m.side.other(), m.FolderGUID}]
		mayHaveVanished := toInt(m.UID) < next
		// If the user has deleted the folder there, only mail that had not arrived yet lacks a copy.
		folderMayBeDeleted := !hasFolder && wereSynchronized && isRecent[m.GUID]
		if !isSafe[place{m.side, m.GUID}] && (mayHaveVanished || folderMayBeDeleted) {
			endangered = append(endangered, m)
		}
	}
	return endangered
}

func (s side) other() side { return local + peer - s }

// toInt returns 0 for a number that doveadm has not printed.
func toInt(n json.Number) int64 {
	i, _ := n.Int64()
	return i
}
