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

// Postfix works, and processes and servers die, between any two accesses to a disk. A power cut undoes some of the changes
// whose directory was not synced. One server, the victim, is also taken over, and loses its disk.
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

type tally struct{ Recipients, Kills, PowerCuts, LostDisks, Takeovers, LostWithoutCopy, Duplicates int }

type chaos struct {
	t *testing.T
	*rand.Rand
	*tally
	victim, survivor *server
	pickUpMu         sync.Mutex

	isSafe    map[string]bool // by recipient: it had a confirmed copy, or its disk was never lost
	accepted  map[*server][]string
	unsynced  map[*server][]change
	lostPower map[*server]bool // and its disk is not rolled back yet
}

// change is a change of a directory that is not durable yet.
type change struct {
	dir  fs.FileInfo
	undo func()
}

func (c *chaos) run() {
	c.isSafe, c.accepted = map[string]bool{}, map[*server][]string{}
	c.unsynced, c.lostPower = map[*server][]change{}, map[*server]bool{}
	both := []*server{c.victim, c.survivor}
	for _, s := range both {
		s.beforeStep, s.afterCall = c.interfere, c.noteConfirmed
	}

	for range 150 {
		for range c.IntN(12) {
			c.stepPostfix(both[c.IntN(2)])
		}
		for _, s := range both {
			s.work()
			c.applyPowerCuts()
		}
		c.causeEvent(both[c.IntN(2)])
		c.applyPowerCuts()
		time.Sleep(roundInterval)
	}

	c.recover()
	c.audit()
}

func (c *chaos) causeEvent(s *server) {
	switch v, n := c.victim, c.IntN(100); {
	case s.isPostfixDown.Load() && n < 30:
		s.boot()
		if s.mirror == nil && c.lostPower[s] { // during the fence
			s.member = MemberUnknown
			s.isPostfixDown.Store(true)
		} else {
			s.pickUp()
		}
	case s.mirror == nil && !s.isPostfixDown.Load() && n < 70:
		s.stopService()
		s.startService()
	case s.isCut && n < 70:
		s.isCut = false
	case n == 99:
		s.isCut = true
	case n >= 97:
		c.cutPower(v)
	case n >= 95:
		c.cutPower(v)
		c.applyPowerCuts()
		c.LostDisks++
		v.replaceDisk()
		c.accepted[v] = nil
	case n >= 80 && c.survivor.mirror != nil && (v.mirror == nil || v.isCut || c.survivor.isCut):
		_, _ = c.survivor.mirror.TakeOver(c.t.Context(), SendAll) // it may be killed
	}
}

// interfere runs before each access to a disk.
func (c *chaos) interfere(s *server, st step) error {
	if c.IntN(8) == 0 {
		c.stepPostfix(s)
	}

	// The steps of a takeover and of a return are rare, so they are hit more often.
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

// noteConfirmed notes the recipients in the copies that the survivor has stored. Some answers are lost.
func (c *chaos) noteConfirmed(request any) error {
	if c.IntN(100) == 0 {
		return errUnreachable
	}

	delivery, _ := request.(Delivery)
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
	c.PowerCuts++
	s.mirror, s.member, c.lostPower[s] = nil, MemberDown, true
	s.isPostfixDown.Store(true)

	// Only the victim may be taken over, because its disk can be lost before the mail has a new copy.
	if s == c.survivor {
		s.member = MemberUnknown
	}
}

// applyPowerCuts undoes changes, after the calls of the dead process have returned.
func (c *chaos) applyPowerCuts() {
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

// record notes how a step that is about to be taken can be undone.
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

// pin returns a function that finds a path again after its directory was renamed.
func (c *chaos) pin(name string) func() string {
	dir, err := os.Open(filepath.Dir(name))
	if err != nil {
		return func() string { return name }
	}
	c.t.Cleanup(func() { dir.Close() })
	return func() string { return fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), filepath.Base(name)) }
}

// recover ends all faults, and lets an administrator send the stale copies and the held mail.
func (c *chaos) recover() {
	both := []*server{c.survivor, c.victim}
	for _, s := range both {
		s.beforeStep, s.afterCall, s.isCut = nil, nil, false
	}
	for _, s := range both {
		s.stopService()
		s.boot()
	}
	c.victim.pass(20 * time.Second)

	time.AfterFunc(quietAfter/2, c.victim.work)
	c.survivor.takeOver(SendAll)
	c.victim.pass(quietAfter)
	for _, s := range both {
		for _, file := range s.list(hold) {
			s.move(file, "deferred")
		}
		s.flush()
	}
	c.victim.pass(quietAfter)
}

func (c *chaos) audit() {
	for _, s := range []*server{c.victim, c.survivor} {
		for _, name := range c.accepted[s] {
			c.isSafe[name] = true
		}
		if left := slices.Concat(s.listCopies(), s.list(stageDir)); left != nil {
			c.t.Errorf("all mail is sent, but these files are left: %q", left)
		}
	}

	for name, isSafe := range c.isSafe {
		switch n := c.victim.delivered[name]; {
		case n == 0 && isSafe:
			c.t.Errorf("%s is lost", name)
		case n == 0:
			c.LostWithoutCopy++
		default:
			c.Duplicates += n - 1
		}
	}
}
