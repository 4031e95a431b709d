package pair

import (
	"context"
	"errors"

	"mailraft/mailhost/doveadm"
)

// A first copy is the push to a passive mailbox that has no recorded status, because it is new or was archived.

// A first copy that lacks more bytes or messages than this is large.
const bulkBytes, bulkMessages = 100 << 20, 5000

// errPostponed ends a job that has found a large first copy, so that small mailboxes get its place. It is no failure.
var errPostponed = errors.New("the mailbox waits for a place among the large copies")

func (a *account) isFirstCopy() bool { return a.Folders[a.passive] == nil }

// measureFirstCopy sets the meter, and returns errPostponed if the copy is too large for this job.
func (a *account) measureFirstCopy(ctx context.Context, f folders) error {
	type row struct{ VSize number }
	args := append([]string{"--", "vsize"}, a.pair.Patterns...)
	command := doveadm.Command{Name: "mailbox status", Args: args, Columns: "mailbox vsize", SkipsNonFolders: true}

	var sizes [2]int64
	for _, s := range bothSides {
		if f[s].countMessages() == 0 {
			continue
		}
		rows, _ := readTable[row](ctx, a, s, command) // best effort, because the copy itself reports a bad file
		for _, r := range rows {
			sizes[s] += int64(r.VSize)
		}
	}

	a.SeedSize = sizes[a.active]
	a.meter.size.Store(sizes[a.active])
	a.meter.copied.Store(sizes[a.passive])

	lacksMany := f[a.active].countMessages()-f[a.passive].countMessages() > bulkMessages
	isLarge := lacksMany || sizes[a.active]-sizes[a.passive] > bulkBytes
	if isLarge && a.mayPostpone {
		return errPostponed
	}
	return nil
}
