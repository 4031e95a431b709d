package queuemirror

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// Between any two disk accesses, Postfix may make progress and a process or
// server may crash. A power failure undoes some of the changes in unsynced
// directories. One server, the victim, also has its queue taken over and loses
// its disk.
func TestNoConfirmedMailIsLostWhenAnythingIsKilled(t *testing.T) {
	seeds := 60
	if testing.Short() {
		seeds = 1
	}

	var total tally
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withPair(t, func(t *testing.T, a, b *server) {
				c := &chaos{t: t, Rand: rand.New(rand.NewPCG(uint64(seed), 0)), tally: &total, victim: a, survivor: b}
				c.run()
			})
		})
	}
	t.Logf("%+v", total)
}

type tally struct{ Recipients, Kills, PowerFailures, LostDisks, Takeovers, LostWithoutCopy, Duplicates int }

type chaos struct {
	t *testing.T
	*rand.Rand
	*tally
	victim, survivor *server
	pickUpMu         sync.Mutex

	isSafe    map[string]bool // by recipient: a copy was confirmed, or the disk was never lost
	accepted  map[*server][]string
	unsynced  map[*server][]change
	lostPower map[*server]bool // until the disk has been rolled back
}

// change is a directory update that isn't durable yet.
type change struct {
	dir  fs.FileInfo
	undo func()
}

func (c *chaos) run() {
	c.isSafe, c.accepted = map[string]bool{}, map[*server][]string{}
	c.unsynced, c.lostPower = map[*server][]change{}, map[*server]bool{}
	both := []*server{c.victim, c.survivor}
	for _, s := range both {
		s.beforeStep, s.afterCall = c.interfere, c.recordConfirmed
	}

	for range 150 {
		for range c.IntN(12) {
			c.stepPostfix(both[c.IntN(2)])
		}
		for _, s := range both {
			s.work()
			c.applyPowerFailures()
		}
		c.causeEvent(both[c.IntN(2)])
		c.applyPowerFailures()
		time.Sleep(roundInterval)
	}

	c.recover()
	c.audit()
}

func (c *chaos) causeEvent(s *server) {
	switch v, n := c.victim, c.IntN(100); {
	case s.isPostfixDown.Load() && n < 30:
		s.boot()
		if s.mirror == nil && c.lostPower[s] { // during Reconcile
			s.member = MemberUnknown
			s.isPostfixDown.Store(true)
		} else {
			s.pickUp()
		}
	case s.mirror == nil && !s.isPostfixDown.Load() && n < 70:
		s.stopService()
		s.startService()
	case s.isPartitioned && n < 70:
		s.isPartitioned = false
	case n == 99:
		s.isPartitioned = true
	case n >= 97:
		c.cutPower(v)
	case n >= 95:
		c.cutPower(v)
		c.applyPowerFailures()
		c.LostDisks++
		v.replaceDisk()
		c.accepted[v] = nil
	case n >= 80 && c.survivor.mirror != nil && (v.mirror == nil || v.isPartitioned || c.survivor.isPartitioned):
		mode := []TakeoverMode{SendAll, HoldAll}[n%2]
		_, _ = c.survivor.mirror.TakeOver(c.t.Context(), mode) // it may be killed
	}
}

// interfere runs before each disk access and randomly advances Postfix or
// injects a crash.
func (c *chaos) interfere(s *server, st step) error {
	if c.IntN(8) == 0 {
		c.stepPostfix(s)
	}

	// Takeover and reconciliation steps are rare, so inject faults there more
	// often.
	odds := 400
	if st.kind != stepList {
		odds = 150
	}
	if rare := st.name + st.to; st.kind != stepList && slices.ContainsFunc([]string{takingDir, takenDir, stageDir, asideDir, incoming},
		func(dir string) bool { return strings.Contains(rare, "/"+dir) }) {
		odds = 30
	}

	switch c.IntN(odds) {
	case 0:
		c.Kills++
		s.mirror = nil
		return errUnreachable
	case 1:
		c.cutPower(s)
		return errUnreachable
	}

	if st.kind == stepRename && filepath.Base(filepath.Dir(st.to)) == takenDir {
		c.Takeovers++
	}
	c.record(s, st)
	return nil
}

func (c *chaos) stepPostfix(s *server) {
	if s.isPostfixDown.Load() {
		return
	}

	files := s.list(incoming, "active", "deferred", hold)
	if len(files) == 0 || c.IntN(5+len(files)) == 0 {
		var recipients []string
		for range 1 + c.IntN(3) {
			c.Recipients++
			name := fmt.Sprint("r", c.Recipients)
			c.accepted[s], c.isSafe[name] = append(c.accepted[s], name), false
			recipients = append(recipients, []string{"", "", "filter:", "pipe:", "reject:", "filter:reject:"}[c.IntN(6)]+name)
		}
		s.accept([]string{incoming, incoming, incoming, hold}[c.IntN(4)], recipients...)
		return
	}

	switch file := files[c.IntN(len(files))]; {
	case !strings.Contains(file, "/active/"):
		s.move(file, "active")
	case c.IntN(5) == 0:
		s.move(file, "deferred")
	default:
		s.advance(file)
	}

	// Virtual time passes only while the test sleeps. The odd delay keeps the two from waking together.
	time.AfterFunc(33*time.Millisecond+1, func() {
		c.pickUpMu.Lock()
		defer c.pickUpMu.Unlock()
		if !s.isPostfixDown.Load() {
			s.pickUp()
		}
	})
}

// recordConfirmed marks the recipients of successfully stored copies as safe.
// It occasionally simulates a lost response instead.
func (c *chaos) recordConfirmed(request any) error {
	if c.IntN(100) == 0 {
		return errUnreachable
	}

	delivery, _ := request.(PutRequest)
	for _, encoded := range delivery.Copies {
		var msg message
		c.victim.must(cbor.Unmarshal(encoded, &msg))
		for _, recipient := range listPending(append(msg.Content, msg.Logs[0]...)) {
			c.isSafe[recipient[strings.LastIndex(recipient, ":")+1:]] = true
		}
	}
	return nil
}

func (c *chaos) cutPower(s *server) {
	c.PowerFailures++
	s.mirror, s.member, c.lostPower[s] = nil, MemberDown, true
	s.isPostfixDown.Store(true)

	// Only the victim may be taken over, because its disk can be lost before the mail has a new copy.
	if s == c.survivor {
		s.member = MemberUnknown
	}
}

// applyPowerFailures undoes a random subset of the unsynced changes. It runs
// once the crashed process's calls have returned.
func (c *chaos) applyPowerFailures() {
	for _, s := range []*server{c.victim, c.survivor} {
		if !c.lostPower[s] {
			continue
		}
		s.stopService()
		for _, ch := range slices.Backward(c.unsynced[s]) {
			if c.IntN(2) == 0 {
				ch.undo()
			}
		}
		c.unsynced[s], c.lostPower[s] = nil, false
	}
}

// record saves the information needed to undo a step that's about to run.
func (c *chaos) record(s *server, st step) {
	changed := st.name
	switch st.kind {
	case stepList:
		return
	case stepSync:
		synced, _ := os.Stat(st.name)
		c.unsynced[s] = slices.DeleteFunc(c.unsynced[s], func(ch change) bool { return os.SameFile(ch.dir, synced) })
		return
	case stepRename:
		changed = st.to
	}

	dir, err := os.Stat(filepath.Dir(changed))
	if err != nil {
		return
	}
	name, target := c.pin(st.name), c.pin(changed)
	before, _ := os.Lstat(name())
	old, errOld := os.ReadFile(target())

	undo := func() {
		now, _ := os.Lstat(target())
		switch {
		case st.kind == stepCreate && before == nil:
			_ = os.RemoveAll(target())
		case st.kind == stepRename && os.SameFile(before, now):
			_ = os.Rename(target(), name())
		}
		if _, err := os.Lstat(target()); err != nil && errOld == nil && st.kind != stepCreate {
			_ = os.WriteFile(target(), old, 0o600)
		}
	}
	c.unsynced[s] = append(c.unsynced[s], change{dir: dir, undo: undo})
}

// pin returns a function that resolves a path even after its directory has been
// renamed.
func (c *chaos) pin(name string) func() string {
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return func() string { return name }
	}
	c.t.Cleanup(func() { dir.Close() })
	return func() string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(name)) }
}

// recover stops injecting faults, then has the admin send the stale copies and
// release held mail.
func (c *chaos) recover() {
	both := []*server{c.survivor, c.victim}
	for _, s := range both {
		s.beforeStep, s.afterCall, s.isPartitioned = nil, nil, false
	}
	for _, s := range both {
		s.stopService()
		s.boot()
	}
	c.victim.runFor(20 * time.Second)

	time.AfterFunc(silenceThreshold/2, c.victim.work)
	c.survivor.takeOver(SendAll)
	c.victim.runFor(silenceThreshold)
	for _, s := range both {
		for _, file := range s.list(hold) {
			s.move(file, "deferred")
		}
		s.flush()
	}
	c.victim.runFor(silenceThreshold)
}

func (c *chaos) audit() {
	for _, s := range []*server{c.victim, c.survivor} {
		for _, name := range c.accepted[s] {
			c.isSafe[name] = true
		}
		if left := slices.Concat(s.listCopies(), s.list(stageDir)); left != nil {
			c.t.Errorf("files remain after all mail was sent: %q", left)
		}
	}

	for name, isSafe := range c.isSafe {
		switch n := c.victim.delivered[name]; {
		case n == 0 && isSafe:
			c.t.Errorf("%s was lost", name)
		case n == 0:
			c.LostWithoutCopy++
		default:
			c.Duplicates += n - 1
		}
	}
}
