package scheduler

import (
	"slices"

	"mailraft/mailhost/statedir"
)

// An idle mailbox gets no job after an activation, so its checkpoint doesn't
// show that it has been in sync since then. Jobs need to know that, even after
// a restart (see replication.Request.WasInSync). We save it in a single file,
// rather than rewrite every checkpoint while users are reconnecting.

const inSyncFile = "in-sync"

// inSyncUsers lists the mailboxes that have been in sync during an activation
// without needing a push.
type inSyncUsers struct {
	Activation uint64   `json:"Activation"`
	Users      []string `json:"Users"` // sorted
}

func (s inSyncUsers) has(activation uint64, user string) bool {
	_, isFound := slices.BinarySearch(s.Users, user)
	return isFound && s.Activation == activation
}

// storeInSync saves p.inSync if a mailbox has to be added to it. Call it before
// reporting that the mailbox is in sync.
func (p *Pair) storeInSync(activation uint64) error {
	next, hasGrown := inSyncUsers{Activation: activation}, false
	p.mu.Lock()
	for user, a := range p.accounts {
		if a.unchangedInActivation == activation && a.checkpoint.PushActivation != activation && a.checkpoint.AliasOf == "" {
			next.Users = append(next.Users, user)
			hasGrown = hasGrown || !p.inSync.has(activation, user)
		}
	}
	p.mu.Unlock()
	if !hasGrown {
		return nil
	}

	slices.Sort(next.Users)
	if err := statedir.Store(p.files, inSyncFile, next); err != nil {
		return err
	}
	p.inSync = next
	return nil
}
