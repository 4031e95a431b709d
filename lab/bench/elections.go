package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"mailraft/admin/api"
	"mailraft/cmd/mailraft/loopback"
)

// Followers start an election when the leader is slow to respond, and every
// election interrupts mail flow. This benchmark checks that a leader isn't
// replaced just for being busy.

// Elections runs a three-member cluster under full load for p.Time, and returns
// the number of new Raft terms. The members deliver the mail and only retain it
// briefly, so a long run won't fill the disk.
func (p Plan) Elections(ctx context.Context, c Cell) (elections uint64, err error) {
	const reportInterval = 30 * time.Second
	mailbox, err := newSink()
	if err != nil {
		return 0, err
	}
	defer mailbox.close()
	b, err := loopback.Start(ctx, loopback.Options{
		Exe:     p.Exes[0],
		Dir:     filepath.Join(p.Dir, "boundary"),
		Members: 3,
		Domain:  Domain,
		Params:  map[string]string{"safety-net-hold-time": "10s"},
	})
	if err != nil {
		return 0, err
	}
	defer b.Stop()
	for _, words := range [][]string{
		{"database", "add", "DB2", "--copy", "a=" + mailbox.addr()},
		{"directory", "mailbox", "add", Recipient, "--database", "DB2"},
	} {
		if _, err := b.CLI(ctx, words...); err != nil {
			return 0, err
		}
	}
	load := Load{Sessions: c.Sessions, Size: c.Size, To: Recipient}
	for _, m := range b.Members {
		load.Targets = append(load.Targets, m.SMTP)
	}
	first, err := highestTerm(ctx, b)
	if err != nil {
		return 0, err
	}
	for done := time.Duration(0); done < p.Time; done += load.Time {
		load.Time = min(reportInterval, p.Time-done)
		r := load.Run(ctx)
		term, err := highestTerm(ctx, b)
		if err != nil {
			return 0, err
		}
		elections = term - first
		fmt.Fprintf(p.Out, "%6s  %6.0f msg/s  max %6.0f ms  delivered %d  elections %d  errors %d %s\n",
			done+load.Time, r.Rate(), ms(r.Percentile(100)), mailbox.delivered(), elections, r.Errors, text(r.Err))
		if r.Messages == 0 {
			return elections, fmt.Errorf("no messages accepted for %s", load.Time)
		}
	}
	return elections, nil
}

// highestTerm returns the highest Raft term among the members. It uses the CLI,
// which waits longer for a busy member than b.Status does.
func highestTerm(ctx context.Context, b *loopback.Boundary) (term uint64, err error) {
	for _, m := range b.Members {
		out, cliErr := b.CLIOn(ctx, m, "status", "-o", "json") // exits nonzero if the cluster is degraded, but still prints the status
		var st api.Status
		if err := json.Unmarshal([]byte(out), &st); err != nil {
			return 0, errors.Join(cliErr, err)
		}
		term = max(term, st.Member.Term)
	}
	return term, nil
}
