package mailbox

import (
	"context"
	"fmt"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
)

// SyncOptions configures one "doveadm sync" between the server that the Client
// runs commands on and the other server in the pair. The zero value is a
// two-way sync.
type SyncOptions struct {
	IsOneWay    bool // modify only the other server
	IsReverse   bool // with IsOneWay, modify only the Client's server instead
	ComparesAll bool // compare every message, not just folder counters

	// ReturnsState makes Sync return doveadm's opaque sync state. Passing it as
	// State next time lets doveadm look only at what has changed since.
	ReturnsState bool
	State        string // with ReturnsState, the state from the previous sync, or ""

	OnlyFolder  Folder // if set, sync only the folder with this name and GUID
	ReuseFolder string // if set, a destination folder to copy messages from instead of resending them

	// IsShort allows the sync to use a pooled connection to Dovecot's doveadm
	// server, which is cheaper than starting a process. Set it only if the sync
	// will finish quickly: it can't be interrupted there, so it would keep
	// running after a failover.
	IsShort     bool
	IdleTimeout time.Duration // zero for doveadm's default
}

// Sync runs "doveadm sync", and returns the new sync state if opts.ReturnsState
// is set.
//
// A nil error doesn't prove that the mailboxes match, so the caller must
// compare them. In particular, an incomplete sync returns an empty state and no
// error, because Dovecot 2.3.19 reports every sync as incomplete if a folder
// name contains "%".
func (c Client) Sync(ctx context.Context, opts SyncOptions) (state string, err error) {
	var args []string
	add := func(applies bool, words ...string) {
		if applies {
			args = append(args, words...)
		}
	}
	add(opts.IsOneWay, "-1")
	add(opts.IsReverse, "-R")
	add(opts.ComparesAll, "-f")
	add(opts.ReturnsState, "-s", opts.State)
	// Given only a name that starts with "INBOX.", doveadm syncs INBOX too.
	add(opts.OnlyFolder != Folder{}, "-m", opts.OnlyFolder.Name, "-g", opts.OnlyFolder.GUID)
	add(opts.ReuseFolder != "", "-a", opts.ReuseFolder)
	add(opts.IdleTimeout != 0, "-T", fmt.Sprintf("%.0f", opts.IdleTimeout.Seconds()))

	// -l is the number of seconds to wait for another sync of the same user. A
	// short sync must finish quickly, so it barely waits.
	add(opts.IsShort, "-l", "1")
	add(!opts.IsShort, "-l", "30")

	out, err := c.execute(ctx, doveadm.Command{Name: "sync", Args: args, IsFrequent: opts.IsShort, UsesTunnel: true})
	if doveadm.HasExitCode(err, doveadm.ExitIncomplete) {
		return "", nil
	}
	return strings.TrimSpace(string(out)), err
}
