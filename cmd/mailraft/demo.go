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

// demoCommand shows a newcomer that failures lose no mail. It runs three real members on this host, sends mail, and breaks
// one thing after the other. A ledger records each accepted message, and is compared with the mailboxes at the end.
func demoCommand() *cli.Command {
	return newCommand("demo",
		"inject failures into a local cluster and check for lost mail\n"+
			"Starts three members, kills the leader, wipes a disk and fails over a mailbox database.",
		expect(noArguments, func(s *session) error {
			ctx, cancel := context.WithTimeout(s.ctx, demoTimeout)
			defer cancel()
			return runDemo(ctx, s.out)
		}))
}

// demo is the state of one run.
type demo struct {
	out     io.Writer
	bar     bool // out is a terminal
	cluster *loopback.Boundary
	ledger  *ledger.Ledger
	mail    string // directory of the mailboxes

	mu sync.Mutex // protects out, because the progress bar is drawn in the background

	// How long the boundary needed to recover from each failure.
	leader    time.Duration // from the kill until there was a new leader
	takeover  time.Duration // from the kill until other members had taken over the messages of the killed one
	refill    time.Duration // from the wipe until the member had all content again
	activated time.Duration // from the failure of copy a until copy b was active
	complete  time.Duration // from the failure of copy a until copy b had all mail
}

func runDemo(ctx context.Context, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "mailraft-demo-")
	if err != nil {
		return err
	}

	began := time.Now()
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

	d := &demo{out: out, bar: isTerminal(out), cluster: b, ledger: ledger.New(), mail: filepath.Join(dir, "mail")}
	var addresses []string
	for _, m := range b.Members {
		addresses = append(addresses, m.Name+" listening on "+m.SMTP)
	}
	fmt.Fprintf(out, "Ready after %s: %s.\n\n", formatSeconds(time.Since(began)), strings.Join(addresses, ", "))

	for _, step := range []func(context.Context) error{d.sendMail, d.wipeMember, d.failDatabase} {
		if err := step(ctx); err != nil {
			return err
		}
	}

	return d.printResult()
}

// sendMail sends all messages. Meanwhile, it kills and restarts the leader.
func (d *demo) sendMail(ctx context.Context) error {
	fmt.Fprintf(d.out, "Sending %d messages (1 KB to 5 MB) across all members and killing the leader partway through.\n", demoMessages)
	sender := &ledger.Sender{
		Ledger:    d.ledger,
		From:      "sender@example.org",
		Count:     demoMessages,
		Sessions:  6,
		Pause:     200 * time.Millisecond,
		Every:     100 * time.Millisecond,
		Recipient: func(n int) string { return []string{"alice", "bob", "carol", "dave"}[n%4] + "@example.test" },
		Size:      demoSize,
		Progress:  d.showProgress,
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

// demoSize returns the size of message n. Most messages are small, as in real mail.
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

// showProgress draws a progress bar on a terminal, and otherwise prints some lines.
func (d *demo) showProgress(accepted int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.bar:
		fmt.Fprintf(d.out, "\r  %s %d accepted\x1b[K", progressBar(float64(accepted)/demoMessages), accepted)
	case accepted%(demoMessages/5) == 0:
		fmt.Fprintf(d.out, "  %d accepted\n", accepted)
	}
}

// printLine prints a line in place of the progress bar, which is drawn again later.
func (d *demo) printLine(format string, a ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.bar {
		format = "\r\x1b[K" + format
	}
	fmt.Fprintf(d.out, format+"\n", a...)
}

// killLeader kills the leader after a third of the messages. It suspends deliveries
// before, so that the leader has undelivered messages when it dies.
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
	if err := d.copyDatabase(ctx); err != nil {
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
	if err := d.cluster.Ready(ctx); err != nil { // the next test needs all three members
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
		d.leader = time.Since(killed)
		d.printLine("  %s elected leader after %s", l.Name, formatSeconds(d.leader))
		return true, nil
	})
}

// waitTakeover waits until other members have taken over all messages of the killed one.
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

	d.takeover = time.Since(killed)
	d.printLine("  the other members took over the old leader's %d messages after %s", owned, formatSeconds(d.takeover))
	return nil
}

// wipeMember deletes the data of a follower, lets it join again with the same name, and
// waits until it has all content again.
func (d *demo) wipeMember(ctx context.Context) error {
	victim := d.cluster.Members[len(d.cluster.Members)-1]
	if leader, err := d.cluster.Leader(ctx); err != nil {
		return err
	} else if leader == victim {
		victim = d.cluster.Members[0]
	}

	d.printLine("  wiping %s's disk", victim.Name)
	began := time.Now()
	if err := d.cluster.Replace(ctx, victim); err != nil {
		return err
	}

	return waitUntil(ctx, "for "+victim.Name+" to fetch all message content", func() (bool, error) {
		if victim.Ready(ctx) != nil { // it still replays log entries about the member that it replaces
			return false, nil
		}
		s, err := d.cluster.Status(ctx, victim)
		if err != nil || s.Member.Refill.IsPending() || s.Member.Lag > 0 {
			return false, nil
		}

		for _, m := range s.Members {
			if m.Name == victim.Name && isReadyVoter(&m) {
				d.refill = time.Since(began)
				size := mail.FormatSize(s.Member.ContentBytes >> 20 << 20) // whole MiB
				d.printLine("  %s rejoined, fetched all %s of mail and became a voter after %s",
					victim.Name, size, formatSeconds(d.refill))
				return true, nil
			}
		}
		return false, nil
	})
}

// printResult compares the mailboxes of the active copy with the accepted messages.
func (d *demo) printResult() error {
	audit, err := d.ledger.Audit(d.copyDir("b"))
	if err != nil {
		return err
	}

	fmt.Fprintln(d.out)
	w := tabwriter.NewWriter(d.out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "accepted\tin copy b\tlost\tcorrupt\tduplicates\tnew leader\ttakeover\trefill\tfailover\tall resubmitted\t")
	fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\t%s\t\n",
		audit.Accepted, audit.Delivered, len(audit.Lost), len(audit.Damaged), audit.Duplicates,
		formatSeconds(d.leader), formatSeconds(d.takeover), formatSeconds(d.refill),
		formatSeconds(d.activated), formatSeconds(d.complete))
	if err := w.Flush(); err != nil {
		return err
	}

	switch {
	case len(audit.Lost) > 0 || len(audit.Damaged) > 0:
		return errors.New("mail was lost")
	case audit.Accepted < demoMessages:
		return fmt.Errorf("only %d of %d messages were accepted in time", audit.Accepted, demoMessages)
	}
	fmt.Fprintln(d.out, "\nNo mail was lost. To try it yourself, replace \"demo\" in your command with: dev --dir ~/mailraft-dev")
	return nil
}

// waitUntil polls a condition. what names the wait in an error.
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
