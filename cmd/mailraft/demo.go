package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/await"
	"mailraft/internal/ledger"
	"mailraft/internal/mail"
)

const (
	demoMessages = 500
	demoTimeout  = 100 * time.Second
)

// demoCommand returns "demo", which shows that failures don't lose mail. It
// uses package loopback to start three real members on this host, along with a
// mailbox database, DB1, whose only copy is a Maildir named a. The demo sends
// mail to DB1 and injects three failures:
//
//   - It kills the leader, and the other members take over its queued messages.
//   - It wipes a member's disk, and the member fetches the mail from the
//     others.
//   - It destroys copy a, and the cluster fails over to copy b, an old backup,
//     and resubmits the mail that b is missing (demo_failover.go).
//
// Every accepted message is recorded in a ledger, which is checked against copy
// b's mailboxes at the end.
func demoCommand() *cli.Command {
	return newCommand("demo",
		"inject failures into a local cluster and check for lost mail\n"+
			"Starts three members, kills the leader, wipes a disk and fails over a mailbox database.",
		sessionAction(noArguments, func(s *session) error {
			ctx, cancel := context.WithTimeout(s.ctx, demoTimeout)
			defer cancel()
			return runDemo(ctx, s.rawOut)
		}))
}

type demo struct {
	out     io.Writer
	hasBar  bool // out is a terminal, so we can draw a progress bar
	cluster *loopback.Boundary
	ledger  *ledger.Ledger
	mailDir string // directory containing the mailboxes

	mu sync.Mutex // guards out while the sender is reporting progress

	// Measured recovery times.
	electionTime time.Duration // from the kill until a new leader was elected
	takeoverTime time.Duration // from the kill until the victim's messages were taken over
	refillTime   time.Duration // from the wipe until the member had fetched all content
	failoverTime time.Duration // from copy a's failure until copy b was active
	resubmitTime time.Duration // from copy a's failure until copy b had all mail
}

func runDemo(ctx context.Context, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "mailraft-demo-")
	if err != nil {
		return err
	}

	start := time.Now()
	fmt.Fprintf(out, "Starting a local three-member cluster in %s …\n", dir)
	b, err := loopback.Start(ctx, loopback.Options{Dir: dir, Members: 3, Domain: "example.test", Params: devParams})
	if err != nil {
		return err
	}
	defer func() {
		b.Stop()
		if err != nil {
			fmt.Fprintf(out, "Logs and data were kept in %s.\n", dir)
		} else {
			err = os.RemoveAll(dir)
		}
	}()

	d := &demo{out: out, hasBar: isTerminal(out), cluster: b, ledger: ledger.New(), mailDir: filepath.Join(dir, "mail")}
	var addresses []string
	for _, m := range b.Members {
		addresses = append(addresses, m.Name+" listening on "+m.SMTP)
	}
	fmt.Fprintf(out, "Ready after %s: %s.\n\n", formatSeconds(time.Since(start)), strings.Join(addresses, ", "))

	for _, step := range []func(context.Context) error{d.sendMail, d.wipeMember, d.failDatabase} {
		if err := step(ctx); err != nil {
			return err
		}
	}

	return d.printResult()
}

// sendMail sends all the demo's messages, killing and restarting the leader
// partway through.
func (d *demo) sendMail(ctx context.Context) error {
	fmt.Fprintf(d.out, "Sending %d messages (1 KB to 5 MB) across all members and killing the leader partway through.\n", demoMessages)
	sender := &ledger.Sender{
		Ledger:     d.ledger,
		From:       "sender@example.org",
		Count:      demoMessages,
		Sessions:   6,
		RetryDelay: 200 * time.Millisecond,
		Interval:   100 * time.Millisecond,
		Recipient:  func(n int) string { return []string{"alice", "bob", "carol", "dave"}[n%4] + "@example.test" },
		Size:       demoSize,
		Progress:   d.showProgress,
	}
	for _, m := range d.cluster.Members {
		sender.Targets = append(sender.Targets, m.SMTP)
	}

	var sending sync.WaitGroup
	sending.Go(func() { sender.Run(ctx) })
	err := d.killLeader(ctx)
	sending.Wait()

	fmt.Fprintln(d.out)
	return err
}

// demoSize returns the size in bytes of message n. As with real mail, most
// messages are small: 2% are 5 MiB, 8% are 200 KiB, and the rest are 1 to 19
// KiB.
func demoSize(n int) int {
	switch {
	case n%50 == 49:
		return 5 << 20
	case n%10 == 9:
		return 200 << 10
	default:
		return 1<<10 + n%7*3<<10
	}
}

// showProgress redraws the progress bar on a terminal. Otherwise, it prints a
// line every 20%.
func (d *demo) showProgress(accepted int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.hasBar:
		fmt.Fprintf(d.out, "\r  %s %d accepted\x1b[K", progressBar(float64(accepted)/demoMessages), accepted)
	case accepted%(demoMessages/5) == 0:
		fmt.Fprintf(d.out, "  %d accepted\n", accepted)
	}
}

// printLine prints a line over the progress bar, which reappears with the next
// update. The escape sequence erases the rest of the terminal's line.
func (d *demo) printLine(format string, a ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hasBar {
		format = "\r\x1b[K" + format
	}
	fmt.Fprintf(d.out, format+"\n", a...)
}

// killLeader kills the leader once a third of the messages have been accepted,
// waits for the other members to take over its messages, and restarts it. It
// first suspends delivery and lets 30 more messages arrive, so that the leader
// dies with mail in its queue. While the mailboxes aren't changing, it also
// backs them up as copy b, for the failover at the end of the demo.
func (d *demo) killLeader(ctx context.Context) error {
	if err := d.waitAccepted(ctx, demoMessages/3); err != nil {
		return err
	}
	victim, err := d.cluster.Leader(ctx)
	if err != nil {
		return err
	}

	const reason = "demo: build up a queue before killing the leader"
	if _, err := d.cluster.CLI(ctx, "queue", "suspend", "db/DB1", "--reason", reason); err != nil {
		return err
	}
	if err := d.waitAccepted(ctx, demoMessages/3+30); err != nil {
		return err
	}
	if err := d.createCopyB(ctx); err != nil {
		return err
	}

	killed := time.Now()
	if err := victim.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	d.printLine("  kill -9 %s (the leader)", victim.Name)

	if err := d.waitLeader(ctx, killed); err != nil {
		return err
	}
	if _, err := d.cluster.CLI(ctx, "queue", "resume", "db/DB1"); err != nil {
		return err
	}
	if err := d.waitTakeover(ctx, victim, killed); err != nil {
		return err
	}

	if err := victim.Start(); err != nil {
		return err
	}
	if err := d.cluster.Ready(ctx); err != nil { // the next step needs all three members
		return err
	}
	d.printLine("  %s restarted; the other members keep the messages they took over", victim.Name)
	return nil
}

func (d *demo) waitAccepted(ctx context.Context, n int) error {
	return waitUntil(ctx, "for mail to be accepted", func() (bool, error) { return d.ledger.Accepted() >= n, nil })
}

func (d *demo) waitLeader(ctx context.Context, killed time.Time) error {
	return waitUntil(ctx, "for a new leader", func() (bool, error) {
		l, err := d.cluster.Leader(ctx)
		if err != nil {
			return false, nil
		}
		d.electionTime = time.Since(killed)
		d.printLine("  %s elected leader after %s", l.Name, formatSeconds(d.electionTime))
		return true, nil
	})
}

// waitTakeover waits until the other members have taken over all of victim's
// undelivered messages.
func (d *demo) waitTakeover(ctx context.Context, victim *loopback.Member, killed time.Time) error {
	countOwned := func() (int, error) {
		out, err := d.cluster.CLI(ctx, "message", "list", "--member", victim.Name, "--state", "active", "-o", "id")
		return len(strings.Fields(out)), err
	}

	owned, err := countOwned()
	if err != nil {
		return err
	}

	err = waitUntil(ctx, "for the takeover", func() (bool, error) {
		n, err := countOwned()
		return n == 0, err
	})
	if err != nil {
		return err
	}

	d.takeoverTime = time.Since(killed)
	d.printLine("  the other members took over the old leader's %d messages after %s", owned, formatSeconds(d.takeoverTime))
	return nil
}

// wipeMember erases a follower's data and rejoins it under the same name, both
// through d.cluster.Replace. It then waits until the member has fetched all
// message content and can vote again.
func (d *demo) wipeMember(ctx context.Context) error {
	victim := d.cluster.Members[len(d.cluster.Members)-1]
	if leader, err := d.cluster.Leader(ctx); err != nil {
		return err
	} else if leader == victim {
		victim = d.cluster.Members[0]
	}

	d.printLine("  wiping %s's disk", victim.Name)
	start := time.Now()
	if err := d.cluster.Replace(ctx, victim); err != nil {
		return err
	}

	return waitUntil(ctx, "for "+victim.Name+" to fetch all message content", func() (bool, error) {
		if victim.Ready(ctx) != nil { // the member is still replaying log entries from before the wipe
			return false, nil
		}
		// Wait until it has no message content left to fetch (Refill) and no
		// log entries left to apply (Lag).
		s, err := d.cluster.Status(ctx, victim)
		if err != nil || s.Member.Refill.IsPending() || s.Member.Lag > 0 {
			return false, nil
		}

		for _, m := range s.Members {
			if m.Name == victim.Name && isReadyVoter(&m) {
				d.refillTime = time.Since(start)
				size := mail.FormatSize(s.Member.ContentBytes >> 20 << 20) // round down to whole MiB
				d.printLine("  %s rejoined, fetched all %s of mail and became a voter after %s",
					victim.Name, size, formatSeconds(d.refillTime))
				return true, nil
			}
		}
		return false, nil
	})
}

// printResult checks copy b against the ledger and prints the results. It
// returns an error unless every message was accepted and arrived intact.
func (d *demo) printResult() error {
	audit, err := d.ledger.Audit(d.copyDir("b"))
	if err != nil {
		return err
	}

	fmt.Fprintln(d.out)
	w := tabwriter.NewWriter(d.out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "accepted\tin copy b\tlost\tcorrupt\tduplicates\tnew leader\ttakeover\trefill\tfailover\tall resubmitted\t")
	fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\t%s\t\n",
		audit.Accepted, audit.Delivered, len(audit.Lost), len(audit.Corrupted), audit.Duplicates,
		formatSeconds(d.electionTime), formatSeconds(d.takeoverTime), formatSeconds(d.refillTime),
		formatSeconds(d.failoverTime), formatSeconds(d.resubmitTime))
	if err := w.Flush(); err != nil {
		return err
	}

	switch {
	case len(audit.Lost) > 0 || len(audit.Corrupted) > 0:
		return errors.New("mail was lost")
	case audit.Accepted < demoMessages:
		return fmt.Errorf("only %d of %d messages were accepted in time", audit.Accepted, demoMessages)
	}
	fmt.Fprintln(d.out, "\nNo mail was lost. To try it yourself, replace \"demo\" in your command with: dev --dir ~/mailraft-dev")
	return nil
}

// waitUntil polls isDone until it returns true or an error, or ctx is canceled.
// what describes the wait in errors, as in "for a new leader".
func waitUntil(ctx context.Context, what string, isDone func() (bool, error)) error {
	for {
		done, err := isDone()
		if err == nil && !done && !await.Sleep(ctx, 100*time.Millisecond) {
			err = ctx.Err()
		}
		if err != nil {
			return fmt.Errorf("wait %s: %w", what, err)
		}
		if done {
			return nil
		}
	}
}

func formatSeconds(d time.Duration) string {
	return mail.FormatDuration(d.Round(100 * time.Millisecond))
}
