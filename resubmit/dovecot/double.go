package dovecot

import (
	"context"
	"slices"
)

// putDoubleMovesAway handles messages that the user has moved or copied to the same folder on both servers. Such a
// message has another UID on each. "doveadm sync" must renumber it, and sometimes leaves it twice or not at all.
// If only one server has it, the synchronization simply copies it.
func (a *account) putDoubleMovesAway(ctx context.Context, stored []message) error {
	for batch := range slices.Chunk(findDoubleMoves(stored), uidsMax) {
		if err := a.takeSteps(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// findDoubleMoves returns a step for each message that both servers have once in a folder, with different UIDs.
// The higher UID stays. The lower one may be the old place of a message that the user has moved away and back,
// and then the synchronization removes it.
func findDoubleMoves(stored []message) (steps []step) {
	type place struct{ guid, folder string }
	byPlace := map[place]copies{}
	for _, m := range copies(stored).with(message.isVisible) {
		p := place{guid: m.GUID, folder: m.Folder}
		byPlace[p] = append(byPlace[p], m)
	}
	for _, c := range byPlace {
		if len(c) != 2 || c[0].side == c[1].side || c[0].UID == c[1].UID {
			continue
		}
		if toInt(c[0].UID) > toInt(c[1].UID) {
			slices.Reverse(c)
		}
		steps = append(steps, step{loser: c[:1], keeper: c[1:]})
	}
	return steps
}
