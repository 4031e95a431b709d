package datadir

import (
	"mailraft/internal/files"
	"mailraft/member/config"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// Offline is a stopped member's data directory, opened for writing. "mailraft
// boundary recover" uses it to modify the log without going through Raft. The
// member can't start until it's closed.
type Offline struct {
	*Stores
	Identity *Identity
	unlock   func()
}

// OpenOffline locks the data directory and opens its stores as the member would
// at startup, except that it doesn't count as a start in Identity.Starts. If
// the member crashed while healing, OpenOffline finishes that first. See
// [OpenStores] for fatal.
func OpenOffline(c *config.Config, log hclog.Logger, fatal func(error)) (*Offline, error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}

	o := &Offline{unlock: unlock}
	o.Identity, err = ReadIdentity(c.Dir)
	if err == nil {
		err = o.Identity.CheckName(c)
	}
	if err == nil {
		err = o.Identity.FinishHealing(c, vfs.Default)
	}
	if err == nil {
		o.Stores, err = OpenStores(c, log, fatal)
	}
	if err != nil {
		unlock()
		return nil, err
	}
	return o, nil
}

// Close closes the stores and unlocks the directory.
func (o *Offline) Close() error {
	defer o.unlock()
	return o.Stores.Close()
}
