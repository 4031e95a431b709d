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

// Followers replace a leader that answers late. A leader that is only busy must stay, because each election
// stops mail. This file counts the elections under full load.

// Elections runs a full load for p.Time, and returns the number of terms that have begun meanwhile. The members
// deliver the mail and keep it only briefly, so that a long run does not fill the disk.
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
	first, err := findTerm(ctx, b)
	if err != nil {
		return 0, err
	}
	for done := time.Duration(0); done < p.Time; done += load.Time {
		load.Time = min(reportInterval, p.Time-done)
		r := load.Run(ctx)
		term, err := findTerm(ctx, b)
		if err != nil {
			return 0, err
		}
		elections = term - first
		fmt.Fprintf(p.Out, "%6s  %6.0f msg/s  max %6.0f ms  delivered %d  elections %d  errors %d %s\n",
			done+load.Time, r.Rate(), ms(r.Percentile(100)), mailbox.taken(), elections, r.Errors, text(r.Err))
		if r.Messages == 0 {
			return elections, fmt.Errorf("no messages accepted for %s", load.Time)
		}
	}
	return elections, nil
}

// findTerm returns the highest term of the members. It uses the command, which waits longer for a busy member than b.Status.
func findTerm(ctx context.Context, b *loopback.Boundary) (term uint64, err error) {
	for _, m := range b.Members {
		out, failure := b.Ask(ctx, m, "status", "-o", "json") // the exit code is not 0 if the boundary is degraded
		var st api.Status
		if err := json.Unmarshal([]byte(out), &st); err != nil {
			return 0, errors.Join(failure, err)
		}
		term = max(term, st.Member.Term)
	}
	return term, nil
}
