package mailbox

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// A planned switch can spare a mailbox the raise of its UIDs. The service then gives the new active server a waiver for it, which
// holds only while the folders there still have the counters that the service has seen.

// Waiver is a digest of the name of a user, and of the counters of all folders. It tells nothing about either.
type Waiver string

// NewWaiver returns the waiver for a user with some folders, whose order does not matter.
func NewWaiver(user string, folders []Folder) Waiver {
	lines := make([]string, len(folders))
	for i, f := range folders {
		lines[i] = fmt.Sprintln(f.GUID, f.UIDValidity, f.UIDNext, f.Messages, f.HighestModSeq)
	}
	slices.Sort(lines)

	sum := sha256.Sum256([]byte(user + "\n" + strings.Join(lines, "")))
	return Waiver(hex.EncodeToString(sum[:10]))
}

// waiversMax keeps the arguments of the hook below the limit of Linux.
const waiversMax = 20_000

// WaiveRaises tells the hook which mailboxes need no raise to a block. It leaves out the waivers beyond 20,000.
func (s Server) WaiveRaises(ctx context.Context, block uint64, waivers []Waiver) error {
	args := []string{fmt.Sprint(block)}
	for _, w := range waivers[:min(len(waivers), waiversMax)] {
		args = append(args, string(w))
	}
	return s.runHook(ctx, OpWaive, args...)
}
