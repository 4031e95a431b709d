package replication

import (
	"context"
	"fmt"
)

// This file stops merges that would damage a mailbox. It suspends the mailbox
// instead, and "mailraft dovecot recover" then copies the missing mail without
// merging.

// checkMergeSafe suspends the mailbox if earlier attempts have multiplied its
// mail, or if the merge would make encrypted mail unreadable.
func (j *job) checkMergeSafe(ctx context.Context, f folders) error {
	if j.last.Merging.isMultiplying() {
		return j.suspend(multiplyingReason)
	}

	// Merging two folders with the same name changes a GUID, whether we do it or
	// Dovecot does, and mail_crypt looks up folder keys by GUID. Setup rejects
	// those keys, but they can be enabled later or through the userdb.
	for _, name := range f.findConflicts() {
		for _, s := range BothSides {
			hasKey, err := j.on(s).HasFolderKey(ctx, name)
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

// beginMergeAttempt records a merge attempt, given the messages on both servers. It
// suspends the mailbox if earlier attempts have kept adding copies. Counting
// before the attempt also catches attempts that are killed.
func (j *job) beginMergeAttempt(all copies) error {
	j.last.recordMergeAttempt(countExtraCopies(all))
	if j.last.Merging.isMultiplying() {
		return j.suspend(multiplyingReason)
	}
	return j.save()
}

const multiplyingReason = "failed merge attempts keep duplicating messages"

// mergeAttempts summarizes the merge attempts since the last verified push.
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
// whichever server has more. Unlike the number of messages, it doesn't rise when
// mail arrives or an interrupted merge makes progress.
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
