package replication

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"

	"mailraft/internal/phrase"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/doveadm/mailbox"
)

// The sync rules identify a message by its GUID, which in a Maildir is just the
// filename. They can't see that something, such as ransomware, has overwritten
// the active server's files, and a reseed would then replace the good copies
// with garbage. Before an archive, we therefore compare the content of a sample
// of messages. A conflict is a message that's intact on the passive server, but
// unreadable or different on the active one.

// These bound the comparison: how many messages it reads, and how many bytes of each.
const sampleMessages, sampleBytes = 20, 256 << 10

// suspendOnConflict compares a sample of the messages that both servers have.
// If it finds a conflict, it suspends the mailbox and returns a suspendedError.
// The passive mailbox must not be archived unless it returns nil.
func (j *job) suspendOnConflict(ctx context.Context) (err error) {
	var all copies
	for range syncAttempts { // Dovecot fails once when it has to repair an index
		if all, err = j.fetchOwnFolders(ctx, BothSides, indexedFields); err == nil {
			break
		}
	}
	if err != nil {
		return err
	}

	// The sample shifts whenever the user deletes mail, so it can't be relied on
	// to find a recorded conflict again.
	live := all.filter(message.isLive)
	recorded := live.filter(func(m message) bool { return m.GUID == j.checkpoint.LastConflict })

	for _, pair := range append(samplePairs(recorded, j.active), samplePairs(live, j.active)...) {
		isConflict, err := j.isConflict(ctx, pair[j.active], pair[j.passive])
		if err != nil {
			return fmt.Errorf("cannot compare the servers' mail: %w", err)
		}
		if isConflict {
			j.checkpoint.markConflict(pair[j.passive].GUID)
			return j.suspend(conflictReason)
		}
	}
	return nil
}

// samplePairs returns both servers' copies, indexed by Side, of up to
// sampleMessages messages. They're spread evenly over the listing, so that they
// cover old and new mail in several folders.
func samplePairs(all copies, active Side) (sample [][2]message) {
	// Prefer the same folder, since two Maildir folders can use one filename
	// for different messages.
	byGUID, byFolder := map[string]message{}, map[[2]string]message{}
	for _, m := range all {
		if m.side == active {
			byGUID[m.GUID], byFolder[[2]string{m.Folder, m.GUID}] = m, m
		}
	}

	shared := all.filter(func(m message) bool { return m.side != active && byGUID[m.GUID].GUID != "" })
	count := min(len(shared), sampleMessages)
	sample = make([][2]message, count)
	for i := range sample {
		m := shared[i*(len(shared)-1)/max(count-1, 1)]
		sample[i][m.side] = m
		sample[i][active] = cmp.Or(byFolder[[2]string{m.Folder, m.GUID}], byGUID[m.GUID])
	}
	return sample
}

// headerStart matches the first line of a message, which random, encrypted or
// compressed data is very unlikely to resemble.
var headerStart = regexp.MustCompile(`^([\w-]+: |From )`)

// isConflict reports whether onPassive is intact, while onActive, the same
// message, is unreadable or different.
func (a *mailAccess) isConflict(ctx context.Context, onActive, onPassive message) (bool, error) {
	replica, _, err := a.readText(ctx, onPassive, sampleBytes)
	if err != nil || !headerStart.Match(replica) {
		return false, err
	}

	// Read more of this copy, since only one of them may have CRLF line endings.
	// A replica that was merely cut short is corrupt, so a prefix is no conflict.
	original, exists, err := a.readText(ctx, onActive, 2*sampleBytes)
	return exists && !bytes.HasPrefix(original, replica), err
}

// readText returns up to limit bytes of m, without carriage returns. It stops at
// the first zero, since a crash can leave whole blocks of them. text is empty if
// m is unreadable, or if it no longer exists, for example because the user has
// just moved it.
func (a *mailAccess) readText(ctx context.Context, m message, limit int) (text []byte, exists bool, err error) {
	q := buildQueries(copies{m})[0].Query
	for range 2 { // the first read can make Dovecot repair an index
		if text, err = a.clientOn(m.side).ReadText(ctx, q, limit); err == nil && len(text) > 0 {
			text, _, _ = bytes.Cut(text, []byte{0})
			return bytes.TrimRight(bytes.ReplaceAll(text, []byte("\r"), nil), "\n"), true, nil
		}
	}
	if err != nil && !errors.As(err, new(*doveadm.Outcome)) {
		return nil, false, err
	}

	// Blame the message only if the doveadm program still works, and still lists
	// it. A short listing wouldn't test that, because it uses a pooled connection.
	listed, err := mailbox.Fetch[message](ctx, a.clientOn(m.side), "uid", q, mailbox.LongListing)
	return nil, len(listed) > 0, err
}

const conflictReason = "the passive server has intact mail that is unreadable or different on the active one"

// describeConflict tells an admin how to inspect and resolve the recorded conflict.
func (j *job) describeConflict() string {
	return fmt.Sprintf(`The servers have different versions of some messages. To see one, run this on each server:
    %s
To keep the passive server's mail, move the user's mail directory aside on the active server, and run:
    %s
To keep the active server's mail, and delete the passive server's after 7 days, run:
    %s
If you suspect ransomware, power off the active server instead.
See "Messages differ between the servers" in docs/pair/restore-mail.md.`,
		phrase.ShellCommand("doveadm fetch -u", j.user, "text", "guid", j.checkpoint.Conflict),
		phrase.ShellCommand("mailraft dovecot recover", j.user),
		phrase.ShellCommand("mailraft dovecot accept-loss --confirm", j.user, j.user))
}
