package install

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/await"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/drift"
	"mailraft/mailhost/spool"

	"github.com/dustin/go-humanize/english"
	"github.com/hashicorp/go-hclog"
)

// The two servers keep copies of the mail that waits in each other's Postfix. Package spool does that work. This file gives it
// the programs and the addresses of this host, and has its commands.

const (
	fenceService = "mailraft-fence"
	copiesDir    = hostStateDir + "/spool"

	// fenceTimeout is how long Postfix waits at boot for the other server. A duplicate is better than no mail.
	fenceTimeout = 30 * time.Second
	// routeTimeout is how long Postfix waits before that for a slow network, as with DHCP.
	routeTimeout = time.Minute
	probeTimeout = 5 * time.Second
	// queueDirLife is the time after which Postfix is asked for its queue directory again.
	queueDirLife = time.Minute

	consentSendStale = "send-stale"
	consentDiscard   = "discard-copies"
)

var errNoPostfix = errors.New(`no Postfix is connected on this host; see "mailraft host connect"`)

// hasMirror reports whether this server copies the mail of its Postfix.
func (s savedHost) hasMirror() bool { return s.hasPostfixPair() && !s.IsMirrorOff }

func (s savedHost) hasPostfixPair() bool { return len(s.Postfix) > 0 && len(s.Servers) == 2 }

// newMirror returns the mirror of this server. It trusts only the saved address of the other one, and needs no member.
func (s savedHost) newMirror(server *drift.Server, log hclog.Logger) *spool.Mirror {
	findQueue := new(queueFinder).find
	if !s.hasPostfixPair() { // a Postfix that is not connected must not get our files
		findQueue = func(context.Context) (string, error) { return "", errNoPostfix }
	}

	return &spool.Mirror{
		Dir:       system.Path(copiesDir),
		IsOff:     !s.hasMirror(),
		Logger:    log,
		FindQueue: findQueue,
		Wake: func(ctx context.Context) {
			_, _ = program.Run(ctx, "", "postkick", "public", "qmgr", "I") // a stopped Postfix finds the mail when it starts
		},
		Dial: func(ctx context.Context) (spool.Conn, error) {
			end, err := server.ReadLink(ctx)
			if err != nil {
				return nil, err
			}
			return end.Dial(ctx, s.Servers[1].Addr)
		},
		AnswersSMTP: func(ctx context.Context) bool {
			conn, err := system.Dial(ctx, net.JoinHostPort(s.Servers[1].Addr, "25"), probeTimeout)
			if err == nil {
				conn.Close()
			}
			return err == nil
		},
	}
}

// queueFinder remembers the queue directory of Postfix for a while.
type queueFinder struct {
	mu    sync.Mutex
	dir   string
	found time.Time
}

func (q *queueFinder) find(ctx context.Context) (string, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if time.Since(q.found) < queueDirLife {
		return q.dir, nil
	}

	out, err := program.Run(ctx, "", "postconf", "-hx", "queue_directory", "hash_queue_names")
	if err != nil {
		return "", err
	}
	dir, hashed, _ := strings.Cut(out, "\n")
	if err := spool.CheckHashing(strings.Fields(strings.ReplaceAll(hashed, ",", " "))); err != nil {
		return "", err
	}

	q.dir, q.found = system.Path(dir), time.Now()
	return q.dir, nil
}

// askQuorum returns the state of the member that has been at an address since a time. A member that has joined later is on a
// new disk, and proves nothing about the old one.
func (o ServiceOptions) askQuorum(ctx context.Context, addr string, since time.Time) spool.MemberState {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var status api.Status
	if err := o.Member.Get(ctx, "/v1/status", url.Values{"recent": {"true"}}, &status); err != nil {
		return spool.MemberUnknown
	}

	for _, m := range status.Members {
		at, _, _ := net.SplitHostPort(m.Address)
		isOtherDisk := m.State == api.MemberRetired || m.Joined.Std().After(since)
		switch {
		case at != addr || isOtherDisk:
			// The copies did not come from the disk of this member.
		case m.Reach == api.ReachHeard:
			return spool.MemberUp
		case m.Reach == api.ReachUnheard:
			return spool.MemberDown
		}
	}
	return spool.MemberUnknown
}

// addMirrorStatus adds the numbers of the mirror to a report of the watchdog.
func addMirrorStatus(r *api.ServerReport, s spool.Status) {
	// The watchdog counts only once a minute, and the two numbers must fit together.
	r.IsMirrorOff, r.Uncopied = s.IsOff, r.Queued
	if s.IsCounted {
		r.Queued, r.Uncopied = s.Waiting, s.Uncopied
	}

	if s.Trouble != nil {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingSpoolUncopied, Detail: s.Trouble.Error()})
	}
	if s.Stranded > 0 {
		r.Findings = append(r.Findings, api.Finding{Kind: api.FindingSpoolStranded, Detail: english.Plural(s.Stranded, "message", "")})
	}
}

// Fence moves the mail aside that the other server has taken over. It runs at boot, before Postfix.
func Fence(ctx context.Context, log hclog.Logger) error {
	saved, err := readSavedHost()
	if err != nil || !saved.hasMirror() {
		return err
	}

	if err := awaitRoute(ctx, saved.Servers[1].Addr); err != nil {
		log.Warn("the network has no route to the other server", "error", err)
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()

	// If both servers boot, each must answer the other before its own service runs.
	server, methods := drift.NewServer(doveadm.Server{}, system.Path(acceptedFile)), rpc.NewServer()
	mirror := saved.newMirror(server, log)
	mirror.Register(ctx, methods)
	go server.Serve(ctx, log, methods)

	if err := mirror.Fence(ctx); err != nil {
		log.Warn("cannot ask the other server whether it has taken over mail; Postfix starts anyway", "error", err)
	}
	return nil
}

// awaitRoute waits until this host has a route to an address, for at most routeTimeout. The unit does not wait for
// network-online.target instead, because an unused interface can delay that target for minutes.
func awaitRoute(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()

	for {
		conn, err := system.DialWith(new(net.Dialer), ctx, "udp", net.JoinHostPort(addr, "25")) // sends no packet
		if err == nil {
			return conn.Close()
		}
		if !await.Sleep(ctx, time.Second) {
			return err
		}
	}
}

// openMirror returns the mirror for a command.
func (h *host) openMirror() *spool.Mirror {
	log := hclog.New(&hclog.LoggerOptions{Output: h.Screen, Level: hclog.Error, DisableTime: true})
	return h.saved.newMirror(drift.NewServer(doveadm.Server{}, system.Path(acceptedFile)), log)
}

// onMirror calls run for a command that needs neither a member nor Dovecot.
func onMirror(ctx context.Context, o Options, run func(*host) error) (err error) {
	if system.Geteuid() != 0 {
		return errors.New("this command needs root")
	}
	h := &host{Options: o, ctx: ctx}
	if h.saved, err = readSavedHost(); err != nil {
		return err
	}
	if !h.saved.hasPostfixPair() {
		return errNoPostfix
	}
	return run(h)
}

// TakeOver sends the mail that has waited in the Postfix of the other server, unless that server still sends copies.
func TakeOver(ctx context.Context, o Options) error {
	return onMirror(ctx, o, func(h *host) error {
		messages, err := h.takeOverCopies()
		if messages == 0 && err == nil {
			h.println("Nothing was taken over: the other server still runs, or no mail has waited in its Postfix.")
		}
		return err
	})
}

// takeOverSpool is TakeOver for a command that gives up the other server. It can be repeated.
func (h *host) takeOverSpool() error {
	_, err := h.takeOverCopies()
	return err
}

// takeOverCopies sends the current copies, and sends or deletes the stale ones with consent. It returns the number of both.
func (h *host) takeOverCopies() (messages int, err error) {
	if !h.saved.hasMirror() || h.IsDryRun {
		return 0, nil
	}

	choice := spool.SendCurrent
	var deleted int
	switch {
	case slices.Contains(h.Consents, consentSendStale):
		choice = spool.SendAll
	case slices.Contains(h.Consents, consentDiscard):
		if deleted, err = h.openMirror().TakeOver(h.ctx, spool.Discard); err != nil {
			return 0, err
		}
	}
	if deleted > 0 {
		h.printf("Deleted the copies of %s.\n", english.Plural(deleted, "message", ""))
	}

	messages, err = h.openMirror().TakeOver(h.ctx, choice)
	isStale := errors.As(err, new(spool.StaleError))
	hasFailed := err != nil && !isStale
	if messages > 0 && !hasFailed {
		h.printf("Postfix has taken over %s from the other server.\n", english.Plural(messages, "message", ""))
	}
	if isStale {
		err = fmt.Errorf("%w; to send them nevertheless, add --consent %s; to delete them, add --consent %s",
			err, consentSendStale, consentDiscard)
	}
	return deleted + messages, err
}

// SetMirror turns the copying of Postfix's mail on or off, in both directions.
func SetMirror(ctx context.Context, o Options, isOn bool) error {
	return onMirror(ctx, o, func(h *host) error {
		set := func() error {
			h.saved.IsMirrorOff = !isOn
			return h.save()
		}
		if isOn {
			return h.pauseService(set)
		}
		return h.pauseService(h.retireMirror, set)
	})
}

// enableFence lets the fence run at the next boot, if this server needs it.
func (h *host) enableFence() error {
	if h.saved.hasMirror() {
		return h.runSystemctl("enable", fenceService)
	}
	return h.runSystemctl("disable", fenceService)
}

// retireMirror deletes the copies on both servers, unless they may be the last ones. The service must be stopped.
func (h *host) retireMirror() error {
	if !h.saved.hasMirror() {
		return nil
	}

	err := h.openMirror().Retire(h.ctx)
	if errors.Is(err, spool.ErrStranded) {
		return fmt.Errorf("%w; start its service %s, or run: mailraft host take-over", err, hostService)
	}
	return err
}

// removeMirror takes our unit and our files away from Postfix. Mail that was moved aside stays.
func (h *host) removeMirror() error {
	if dir, err := new(queueFinder).find(h.ctx); err == nil {
		if left := spool.RemoveOwnFiles(dir); left != "" {
			h.printf("%s has mail that the other server has taken over; you can delete it\n", left)
		}
	}
	return h.runSystemctl("disable", "--now", fenceService)
}
