package mailbox

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// A switchover can often skip a mailbox's UID bump. To allow that, the
// replication service sends the newly active server an exemption for the
// mailbox. It's valid only while that server's folder counters still match the
// ones the service saw.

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

// ExemptFromUIDBump tells the hook which mailboxes don't need their UIDs bumped
// to block. Only the first 20,000 exemptions are sent.
func (s Server) ExemptFromUIDBump(ctx context.Context, block uint64, exemptions []Exemption) error {
	args := []string{fmt.Sprint(block)}
	for _, w := range exemptions[:min(len(exemptions), maxExemptions)] {
		args = append(args, string(w))
	}
	return s.runHook(ctx, OpExempt, args...)
}
