package mailbox

import (
	"context"
	"fmt"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
)

// SyncOptions configures one "doveadm sync" between the client's server and the
// other server in the pair. The zero value is a two-way sync.
type SyncOptions struct {
	IsOneWay    bool // modify only the other server
	IsReverse   bool // with IsOneWay, modify only the client's server instead
	ComparesAll bool // compare every message, not just folder counters

	ReturnsState bool
	State        string // with ReturnsState, the state from the previous sync, or ""

	OnlyFolder  string // if set, sync only this folder
	ReuseFolder string // if set, a destination folder to copy messages from instead of resending them

	// IsShort allows the sync to use a pooled doveadm server connection. It
	// can't be interrupted there, so it would keep running after a failover.
	IsShort     bool
	IdleTimeout time.Duration // zero for doveadm's default
}

// Sync runs "doveadm sync", and returns the new sync state if r.ReturnsState is
// set.
//
// A nil error doesn't prove that the mailboxes match, so the caller must
// compare them. In particular, an incomplete sync returns an empty state and no
// error, because Dovecot 2.3.19 reports every sync as incomplete if a folder
// name contains "%".
func (c Client) Sync(ctx context.Context, r SyncOptions) (state string, err error) {
	var args []string
	add := func(applies bool, words ...string) {
		if applies {
			args = append(args, words...)
		}
	}
	add(r.IsOneWay, "-1")
	add(r.IsReverse, "-R")
	add(r.ComparesAll, "-f")
	add(r.ReturnsState, "-s", r.State)
	add(r.OnlyFolder != "", "-m", r.OnlyFolder)
	add(r.ReuseFolder != "", "-a", r.ReuseFolder)
	add(r.IdleTimeout != 0, "-T", fmt.Sprintf("%.0f", r.IdleTimeout.Seconds()))

	// -l is the number of seconds to wait for another sync of the same user.
	add(r.IsShort, "-l", "1")
	add(!r.IsShort, "-l", "30")

	out, err := c.execute(ctx, doveadm.Command{Name: "sync", Args: args, IsFrequent: r.IsShort, UsesTunnel: true})
	if doveadm.HasExitCode(err, doveadm.ExitIncomplete) {
		return "", nil
	}
	return strings.TrimSpace(string(out)), err
}
