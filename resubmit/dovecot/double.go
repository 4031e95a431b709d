package dovecot

import (
	"context"
	"slices"
)

// putDoubleMovesAway works around a weakness of "doveadm sync", which synchronizes two Dovecot servers. If the user
// has moved or copied a message to the same folder on both servers, it has a different UID on each. "doveadm sync"
// must renumber such a message, and sometimes leaves it twice or not at all.
//
// So before the synchronization, one server's copy (the loser) is moved to the folder for deleted mail. Then only
// the other server has the message in that folder, and the synchronization simply copies it.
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
	for _, pair := range byPlace {
		if len(pair) != 2 || pair[0].side == pair[1].side || pair[0].UID == pair[1].UID {
			continue
		}
		if toInt(pair[0].UID) > toInt(pair[1].UID) {
			slices.Reverse(pair)
		}
		steps = append(steps, step{loser: pair[:1], keeper: pair[1:]})
	}
	return steps
}
