package loopback

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/frontend"
	"mailraft/internal/fixedport"
)

// FrontEnd is the process of a front end.
type FrontEnd struct {
	SMTP   string
	HTTP   string
	Socket string
	Config string
	Dir    string

	exe string
	process
}

// startFrontEnd creates the front end, or uses the existing one, and returns when it
// accepts mail.
func (b *Boundary) startFrontEnd(ctx context.Context) error {
	smtp := ""
	if b.SMTPPort != 0 {
		smtp = fmt.Sprintf("127.0.0.1:%d", b.SMTPPort+b.Options.Members)
	}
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
	f := &FrontEnd{SMTP: smtp, Dir: dir, Config: filepath.Join(dir, "frontend.toml"), Socket: socketPath(dir), exe: exe}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("make %s: %w", dir, err)
	}
	if old, err := frontend.Load(f.Config); err == nil {
		f.HTTP = old.HTTP.Listen
		if f.SMTP == "" {
			f.SMTP = old.SMTP.Listen
		}
	}
	for _, a := range []*string{&f.SMTP, &f.HTTP} {
		if *a != "" {
			continue
		}
		free, err := fixedport.Addr()
		if err != nil {
			return nil, err
		}
		*a = free
	}
	var t strings.Builder
	fmt.Fprintf(&t, "name = %q\nhostname = %q\ndir = %q\nsocket = %q\nlog-json = true\n", name, name+"."+domain, dir, f.Socket)
	fmt.Fprintf(&t, "\n[smtp]\nlisten = %q\ndefault-domain = %q\n\n[smtp.limits]\nsessions-max = 20000\nexempt-networks = [\"127.0.0.0/8\"]\n\n[http]\nlisten = %q\n%s", f.SMTP, domain, f.HTTP, extra)
	if err := os.WriteFile(f.Config, []byte(t.String()), 0o600); err != nil {
		return nil, fmt.Errorf("write %s: %w", f.Config, err)
	}
	return f, nil
}

// Admit lets a front end join the boundary, unless it has joined already.
func (b *Boundary) Admit(ctx context.Context, f *FrontEnd) error {
	if _, err := os.Stat(filepath.Join(f.Dir, "frontend.json")); err == nil {
		return nil
	}
	token, err := b.CLI(ctx, "boundary", "token", "--role", "frontend", "-o", "id")
	if err != nil {
		return err
	}
	for _, m := range b.Members {
		if !m.Running() {
			continue
		}
		_, err := b.run(ctx, strings.NewReader(token), "frontend", "join", "--config", f.Config, "--token", "-", m.cluster)
		return err
	}
	return errors.New("cannot join: no member is running")
}

// Start starts the front end's process unless it is running.
func (f *FrontEnd) Start() error {
	return f.start("front end", filepath.Join(f.Dir, "frontend.log"), f.exe, "frontend", "--config", f.Config)
}

// Status returns the status that the front end reports.
func (f *FrontEnd) Status(ctx context.Context) (frontend.Status, error) {
	var s frontend.Status
	c := api.NewClient(f.Socket)
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	err := c.Get(ctx, "/v1/frontend", nil, &s)
	return s, err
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
