package mailbox

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// The hook's UID bump slows down the first login, and after a planned
// switchover it's often unnecessary, because the new server already has every
// message.
//
// For such mailboxes, the replication service sends the newly active server an
// exemption. The hook recomputes it from the mailbox and skips the bump if it
// matches, so an exemption is only valid while the folders are unchanged.

// Exemption is a digest of a username and the counters of all of that user's
// folders. It doesn't reveal either.
type Exemption string

// NewExemption computes the exemption for user's mailbox. The order of folders
// doesn't matter.
func NewExemption(user string, folders []Folder) Exemption {
	lines := make([]string, len(folders))
	for i, f := range folders {
		lines[i] = fmt.Sprintln(f.GUID, f.UIDValidity, f.UIDNext, f.Messages, f.HighestModSeq)
	}
	slices.Sort(lines)

	sum := sha256.Sum256([]byte(user + "\n" + strings.Join(lines, "")))
	return Exemption(hex.EncodeToString(sum[:10]))
}

// maxExemptions keeps the hook's command line within Linux's size limit.
const maxExemptions = 20_000

// ExemptFromUIDBump tells the hook which mailboxes can skip their UID bump,
// replacing any earlier list. block is the number of the UID range that they
// would have been bumped to, and the exemptions don't apply to any other. Only
// the first 20,000 are sent. The remaining mailboxes are bumped as usual.
func (s Server) ExemptFromUIDBump(ctx context.Context, block uint64, exemptions []Exemption) error {
	args := []string{fmt.Sprint(block)}
	for _, exemption := range exemptions[:min(len(exemptions), maxExemptions)] {
		args = append(args, string(exemption))
	}
	return s.runHook(ctx, OpExempt, args...)
}
