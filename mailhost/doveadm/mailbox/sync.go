package mailbox

import (
	"context"
	"fmt"
	"strings"
	"time"

	"mailraft/mailhost/doveadm"
)

// Run describes one "doveadm sync" between this server and the other one of its pair. The zero value changes both.
type Run struct {
	IsOneWay    bool // only the other server is changed
	IsReverse   bool // with IsOneWay: only this server is changed
	ComparesAll bool // all messages are compared, and not only the counters of the folders

	ReturnsState bool
	State        string // with ReturnsState: the state of the last run, or ""

	OnlyFolder  string // the only folder to synchronize, or ""
	ReuseFolder string // a folder of the changed server whose messages need not be sent, or ""

	// IsShort lets the run use a connection to Dovecot's doveadm server. It cannot be interrupted there, so it would go on after
	// a failover.
	IsShort     bool
	IdleTimeout time.Duration // zero: that of doveadm
}

// Sync carries out a run, and returns its state if the run asks for that. An incomplete run is no error, and has no state. Dovecot
// 2.3.19 says so for ever about a folder with "%" in its name. A success is no proof either, so the caller must compare the mailboxes.
func (c Client) Sync(ctx context.Context, r Run) (state string, err error) {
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

	// This is how many seconds doveadm waits for another synchronization of this user.
	add(r.IsShort, "-l", "1")
	add(!r.IsShort, "-l", "30")

	out, err := c.execute(ctx, doveadm.Command{Name: "sync", Args: args, IsFrequent: r.IsShort, UsesTunnel: true})
	if doveadm.HasExitCode(err, doveadm.ExitIncomplete) {
		return "", nil
	}
	return strings.TrimSpace(string(out)), err
}
