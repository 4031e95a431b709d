package maildir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/internal/directory"
)

// This file implements the health check for a Maildir database copy. It detects
// a missing, full or hung file system even when no mail is being delivered.

// syncEvery is the number of probes per fsync while a copy is healthy. Skipping
// the others lets an idle member's disk rest. After a failure, every probe
// syncs until one succeeds.
const syncEvery = 4

// Probe checks that s can accept mail by writing a file, syncing it if mustSync
// is set, and removing it. The filename is fixed for each host, so crashes
// leave at most one behind.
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
	if !errors.Is(removeErr, os.ErrNotExist) { // another process on this host may have removed it
		err = errors.Join(err, removeErr)
	}
	return err
}

type runningProbe struct {
	done chan struct{}
	err  error // valid after done is closed
}

// Probe implements deliver.Prober by calling Store.Probe. I/O on a hung file
// system can't be interrupted, so only one probe runs per directory. Concurrent
// callers wait for its result, or until ctx is done.
func (t *Transport) Probe(ctx context.Context, addr directory.Addr) error {
	path := addr.Target()
	t.mu.Lock()
	p := t.probes[path]
	if p == nil {
		p = &runningProbe{done: make(chan struct{})}
		if t.probes == nil {
			t.probes, t.passedProbes = map[string]*runningProbe{}, map[string]int{}
		}
		t.probes[path] = p
		go t.runProbe(p, path, t.passedProbes[path]%syncEvery == 0)
	}
	t.mu.Unlock()
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		return fmt.Errorf("probe %s: file system is not responding: %w", path, ctx.Err())
	}
}

// runProbe probes path and passes the result to p's waiters. It also updates
// the count of consecutive successes, which determines when probes sync.
func (t *Transport) runProbe(p *runningProbe, path string, mustSync bool) {
	if t.testProbe != nil {
		p.err = t.testProbe(mustSync)
	} else {
		s := t.openStore(path)
		if err := s.Probe(mustSync); err != nil {
			p.err = fmt.Errorf("probe %s: %w", s.dir, err)
		}
	}
	t.mu.Lock()
	delete(t.probes, path)
	t.passedProbes[path]++
	if p.err != nil {
		delete(t.passedProbes, path)
	}
	t.mu.Unlock()
	close(p.done)
}
