package datadir

import (
	"mailraft/internal/files"
	"mailraft/member/config"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"
)

// Offline is the data directory of a member that is not running, opened for writing. "mailraft boundary recover"
// uses it to change the log without Raft. The lock keeps the member from starting meanwhile.
type Offline struct {
	*Stores
	Identity *Identity
	unlock   func()
}

// OpenOffline locks a data directory and opens its stores, like the start of a member. It
// does not count as a start.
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
