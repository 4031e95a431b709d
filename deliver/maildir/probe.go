package maildir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// This file is the health check for a copy of a mailbox database that is a directory of Maildirs.
// It notices a missing, full or hanging file system even while no mail is delivered there.

// syncEvery says which of the probes of a healthy copy sync their file, so that the disk of an idle member can rest.
// After a failure, each probe syncs until one succeeds.
const syncEvery = 4

// Probe returns nil if the copy can accept mail. It writes a file, syncs it if mustSync is set, and removes it. The name of
// the file depends only on the host, so at most one such file is left after crashes.
func (s *Store) Probe(mustSync bool) error {
	if err := s.checkDir(); err != nil {
		return err
	}
	path := filepath.Join(s.dir, ".mailraft-probe-"+s.host)
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.WriteString("probe\n"); err == nil && mustSync {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	removeErr := os.Remove(path)
	if !errors.Is(removeErr, os.ErrNotExist) { // another process of this host may have removed it
		err = errors.Join(err, removeErr)
	}
	return err
}

type runningProbe struct {
	done chan struct{}
	err  error // valid after done is closed
}

// Probe implements deliver.Prober, with Store.Probe. A file system that hangs cannot be
// interrupted. So there is at most one probe of each copy, and further calls wait for its result.
func (t *Transport) Probe(ctx context.Context, addr string) error {
	path := strings.TrimPrefix(addr, Scheme+":")
	t.mu.Lock()
	p := t.probes[path]
	if p == nil {
		p = &runningProbe{done: make(chan struct{})}
		if t.probes == nil {
			t.probes, t.passed = map[string]*runningProbe{}, map[string]int{}
		}
		t.probes[path] = p
		go t.runProbe(p, path, t.passed[path]%syncEvery == 0)
	}
	t.mu.Unlock()
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return fmt.Errorf("probe %s: file system is not responding: %w", path, ctx.Err())
	}
}

func (t *Transport) runProbe(p *runningProbe, path string, mustSync bool) {
	if t.probePath != nil {
		p.err = t.probePath(mustSync)
	} else {
		s := t.openStore(path)
		if err := s.Probe(mustSync); err != nil {
			p.err = fmt.Errorf("probe %s: %w", s.dir, err)
		}
	}
	t.mu.Lock()
	delete(t.probes, path)
	t.passed[path]++
	if p.err != nil {
		delete(t.passed, path)
	}
	t.mu.Unlock()
	close(p.done)
}
