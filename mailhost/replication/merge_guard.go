package replication

import (
	"context"
	"fmt"
)

// A merge can make things worse in two ways: repeated failed attempts can keep
// adding copies of the same messages, and combining two folders can make
// encrypted mail unreadable. This file detects both and suspends the mailbox
// instead. "mailraft dovecot recover" then copies the missing mail without
// merging.

// checkMergeSafe suspends the mailbox if the merge would make encrypted mail
// unreadable, or if beginMergeAttempt has already found that attempts keep
// adding copies. f is the current folder status.
func (j *job) checkMergeSafe(ctx context.Context, f statusBySide) error {
	if j.checkpoint.MergeAttempts.isMultiplying() {
		return j.suspend(multiplyingReason)
	}

	// Merging two folders with the same name changes a folder's GUID. Dovecot's
	// mail_crypt plugin looks up per-folder encryption keys by that GUID. Our
	// setup command rejects per-folder keys, but they can be enabled later or
	// through the user database.
	for _, name := range f.findNameConflicts() {
		for _, s := range BothSides {
			hasKey, err := j.clientOn(s).HasFolderKey(ctx, name)
			if err != nil {
				return fmt.Errorf("cannot check folder %s for mail_crypt keys: %w", name, err)
			}
			if hasKey {
				return j.suspend(fmt.Sprintf("merging folder %s would lose its mail_crypt keys", name))
			}
		}
	}
	return nil
}

// beginMergeAttempt updates j.checkpoint.MergeAttempts for a new attempt, given
// the messages on both servers. It suspends the mailbox if earlier attempts
// have kept adding copies. We count the copies before each attempt rather than
// after, so that we also see the effect of an attempt that was killed.
func (j *job) beginMergeAttempt(all copies) error {
	j.checkpoint.recordMergeAttempt(countExtraCopies(all))
	if j.checkpoint.MergeAttempts.isMultiplying() {
		return j.suspend(multiplyingReason)
	}
	return j.save()
}

const multiplyingReason = "failed merge attempts keep duplicating messages"

// mergeAttempts summarizes the merge attempts since the last verified push.
// Count is the number of attempts. The first one only sets the baseline for
// ExtraCopies.
type mergeAttempts struct {
	Count       int `json:"Count"`
	ExtraCopies int `json:"ExtraCopies"` // result of countExtraCopies before the latest attempt
	Increases   int `json:"Increases"`   // number of attempts after which ExtraCopies was higher
}

// isMultiplying reports whether the attempts keep adding copies. A single
// increase is normal when a merge is interrupted while it renumbers messages.
func (m mergeAttempts) isMultiplying() bool { return m.Increases >= 2 }

// usualTombstones is how many copies of one message we tolerate in Expunged,
// which gains one every time the user moves that message.
const usualTombstones = 10

// countExtraCopies counts the repeated copies of messages within a folder, on
// whichever server has more. For example, a message that's in INBOX three times
// on one server and once on the other counts as 2. Unlike the number of
// messages, this doesn't rise when mail arrives or an interrupted merge makes
// progress.
func countExtraCopies(all copies) (extra int) {
	type key struct {
		folder, guid string
		isExpunged   bool
	}
	counts := map[key][2]int{}
	for _, m := range all {
		k := key{folder: m.Folder, guid: m.GUID, isExpunged: m.isExpunged}
		bySide := counts[k]
		bySide[m.side]++
		counts[k] = bySide
	}

	for k, bySide := range counts {
		expected := 1
		if k.isExpunged {
			expected = usualTombstones
		}
		extra += max(bySide[Local], bySide[Peer], expected) - expected
	}
	return extra
}
