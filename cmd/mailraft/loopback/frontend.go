package loopback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/frontend"
)

// FrontEnd is the process of a front end: an SMTP server that stores no mail, and passes it to the members. Tests and
// "mailraft dev" create one with NewFrontEnd, let it join with Boundary.Admit, and then start it.
type FrontEnd struct {
	Locations

	exe string
	process
}

// startFrontEnd creates the front end, or uses the existing one, and returns when it
// accepts mail.
func (b *Boundary) startFrontEnd(ctx context.Context) error {
	smtp := b.smtpAddress(b.Options.Members)
	f, err := NewFrontEnd(b.Exe, "fe1", filepath.Join(b.Dir, "frontend"), smtp, b.Domain, "")
	if err != nil {
		return err
	}
	b.FrontEnd = f
	if err := b.Admit(ctx, f); err != nil {
		return err
	}
	if err := f.Start(); err != nil {
		return err
	}
	return b.waitFor(ctx, "the front end is ready", func() error { return f.Ready(ctx, len(b.Members)) })
}

// NewFrontEnd writes the configuration of a front end to dir. extra is appended to the
// file. If smtp is empty, a free address is used.
func NewFrontEnd(exe, name, dir, smtp, domain, extra string) (*FrontEnd, error) {
	f := &FrontEnd{
		Locations: Locations{SMTP: smtp, Dir: dir, Config: filepath.Join(dir, "frontend.toml"), Socket: socketPath(dir)},
		exe:       exe,
	}
	if old, err := frontend.Load(f.Config); err == nil {
		f.HTTP = old.HTTP.Listen
		f.SMTP = cmp.Or(smtp, old.SMTP.Listen)
	}
	if err := fillAddresses("", &f.SMTP, &f.HTTP); err != nil {
		return nil, err
	}
	text := fmt.Sprintf(frontEndConfig, name, name+"."+domain, dir, f.Socket, f.SMTP, domain, f.HTTP)
	return f, f.writeConfig(text + extra)
}

// frontEndConfig is the format of a front end's configuration file.
const frontEndConfig = `name = %q
hostname = %q
dir = %q
socket = %q
log-json = true

[smtp]
listen = %q
default-domain = %q

[smtp.limits]
sessions-max = 20000
exempt-networks = ["127.0.0.0/8"]

[http]
listen = %q
`

// Admit lets a front end join the boundary, unless it has joined already.
func (b *Boundary) Admit(ctx context.Context, f *FrontEnd) error {
	if _, err := os.Stat(filepath.Join(f.Dir, "frontend.json")); err == nil {
		return nil
	}
	token, err := b.CLI(ctx, "boundary", "token", "--role", "frontend", "-o", "id")
	if err != nil {
		return err
	}
	return b.joinThrough(ctx, b.firstRunning(), token, "frontend", "join", "--config", f.Config)
}

// Start starts the front end's process unless it is running.
func (f *FrontEnd) Start() error {
	return f.start("front end", filepath.Join(f.Dir, "frontend.log"), f.exe, "frontend", "--config", f.Config)
}

// Status returns the status that the front end reports.
func (f *FrontEnd) Status(ctx context.Context) (frontend.Status, error) {
	return getStatus[frontend.Status](ctx, f.Socket, "/v1/frontend")
}

// Ready returns nil if the front end accepts mail and can use the given number of
// members.
func (f *FrontEnd) Ready(ctx context.Context, members int) error {
	s, err := f.Status(ctx)
	if err != nil {
		return err
	}
	ready := 0
	for _, m := range s.Members {
		if m.Ready {
			ready++
		}
	}
	if ready < members {
		return fmt.Errorf("%d of %d members are ready", ready, members)
	}
	if s.State != frontend.StateReady {
		return errors.New(s.Reason)
	}
	return nil
}
