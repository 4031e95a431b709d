package datadir

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"mailraft/cluster"
	"mailraft/internal/mail"
	"mailraft/member/config"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The other members have all that is in the log and the state. So a member heals damage in either: it puts both aside,
// keeps its identity and its content, and returns like a member whose disk was rolled back. This file changes the
// directory. Package peering decides whether that is safe.

// Healing records that the log and the state were put aside.
type Healing struct {
	At     mail.Time `json:"at"`
	Damage string    `json:"damage"`
	Start  uint64    `json:"start"` // Identity.Starts of the process that did it
	Term   uint64    `json:"term"`  // the highest that the other voters knew; the member must follow no older leader
	Index  uint64    `json:"index"` // the end of the leader's log, which has all that the member has lost
}

const (
	// DirDamaged has the log and the state that were put aside, and links to the content of that time.
	// "mailraft salvage" can read it like a data directory.
	DirDamaged = "damaged"
	dirMoving  = "damaged.new"     // becomes DirDamaged when it has all three
	dirLinking = "damaged.content" // gets the links before anything is moved

	markDamaged = "damaged"         // a running member has found damage, which the next start may not read
	markHealing = "healing"         // has a Healing whose files have not moved yet, so that a failed attempt does not count
	markHealed  = "healed"          // has the last Healing
	markRestart = "restart-to-heal" // has the time at which the member has last restarted in order to heal

	healPause    = 7 * 24 * time.Hour // a disk that damages more within this time must be replaced
	restartPause = time.Hour          // between two restarts in order to heal, because each one that fails may interrupt mail
)

// IsDamage reports whether an error is due to damage in the log or the state.
func IsDamage(err error) bool {
	return errors.Is(err, state.ErrDamaged) || errors.Is(err, raftlog.ErrDamaged) || errors.Is(err, raftlog.ErrMismatch)
}

// RecordDamage tells the next start about an error that ends the process, if the error is due to damage.
func (id *Identity) RecordDamage(err error) {
	if IsDamage(err) {
		_ = id.SetMark(markDamaged, err.Error()) // without the mark, the next process finds the damage again
	}
}

// KnownDamage returns the damage that opening the stores may not show, or nil.
func (id *Identity) KnownDamage() error {
	if text, ok := id.Mark(markDamaged); ok {
		return errors.New(text)
	}
	return nil
}

// LastHealing returns the zero value if the member has never healed itself, or if it has caught up long ago.
func (id *Identity) LastHealing() (h Healing, err error) {
	if text, ok := id.Mark(markHealed); ok {
		if err := unmarshalChecked([]byte(text), &h); err != nil {
			return h, fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, id.Path(markHealed), err)
		}
	}
	return h, nil
}

// isRecent reports whether the healing is less than a time ago. It is not if the clock was wrong by more than that.
func (h Healing) isRecent(within time.Duration) bool {
	return h.At != 0 && cluster.WallNow().Sub(h.At).Abs() < within
}

// MayHeal returns why the member must not put its log and its state aside, or nil.
func (id *Identity) MayHeal() error {
	if _, waits := id.Mark(MarkWaiting); waits {
		return errors.New("it is waiting for an administrator")
	}
	h, err := id.LastHealing()
	if _, isRolledBack := id.Mark(MarkRolledBack); h.isRecent(healPause) || h.At != 0 && isRolledBack {
		return fmt.Errorf("it already repaired corruption at %s, so its disk is unreliable", h.At)
	}
	return err
}

// RecordRestartToHeal records that the member restarts now in order to heal.
func (id *Identity) RecordRestartToHeal() error {
	return id.SetMark(markRestart, strconv.FormatInt(int64(cluster.WallNow()), 10))
}

// HasJustRestartedToHeal reports whether such a restart is too recent for another one.
func (id *Identity) HasJustRestartedToHeal() bool {
	text, _ := id.Mark(markRestart)
	at, err := strconv.ParseInt(text, 10, 64)
	return err == nil && cluster.WallNow().Sub(mail.Time(at)).Abs() < restartPause
}

// Heal puts the log and the state aside. The stores must be closed. If the process ends meanwhile, either nothing
// has moved, or FinishHealing moves the rest.
func (id *Identity) Heal(c *config.Config, fs vfs.FS, h Healing) error {
	h.At, h.Start = cluster.WallNow(), id.Starts
	text, err := marshalChecked(h)
	if err != nil {
		return err
	}
	// The state of an earlier healing is of no use, because MayHeal has shown that the member has caught up since.
	if err := errors.Join(fs.RemoveAll(c.Path(DirDamaged)), id.SetMark(MarkRolledBack, "its log or state was corrupt")); err != nil {
		return err
	}
	if err := linkContent(c, fs); err != nil {
		return fmt.Errorf("preserve message content for the corrupt state: %w", err)
	}
	if err := id.SetMark(markHealing, string(text)); err != nil {
		return err
	}
	if err := errors.Join(fs.MkdirAll(c.Path(dirMoving), 0o700), syncDir(fs, c.Dir)); err != nil {
		return fmt.Errorf("move corrupt files aside: %w", err)
	}
	return id.FinishHealing(c, fs)
}

// linkContent gives each file of the content a second name. The member deletes content that its new state does not
// need, but the old state may need it if the other members lose their disks.
func linkContent(c *config.Config, fs vfs.FS) error {
	if err := errors.Join(fs.RemoveAll(c.Path(dirLinking)), fs.MkdirAll(c.Path(dirLinking), 0o700)); err != nil {
		return err
	}
	names, err := fs.List(c.Path(DirContent))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, name := range names {
		if name == "LOCK" { // two names of one lock would keep salvage out
			continue
		}
		if err := fs.Link(c.Path(DirContent, name), c.Path(dirLinking, name)); err != nil {
			return err
		}
	}
	return syncDir(fs, c.Path(dirLinking))
}

// FinishHealing moves the log and the state, if Heal has begun to. It must be called before the stores are opened.
func (id *Identity) FinishHealing(c *config.Config, fs vfs.FS) error {
	if _, err := fs.Stat(c.Path(dirMoving)); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	if text, ok := id.Mark(markHealing); ok {
		if err := id.SetMark(markHealed, text); err != nil {
			return err
		}
	}

	for _, move := range []struct{ from, to string }{{dirLinking, DirContent}, {DirState, DirState}, {DirLog, DirLog}} {
		if err := fs.Rename(c.Path(move.from), c.Path(dirMoving, move.to)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("move corrupt files aside: %w", err)
		}
	}

	err := errors.Join(syncDir(fs, c.Path(dirMoving)), syncDir(fs, c.Dir),
		id.ClearMark(markHealing), id.ClearMark(markDamaged), id.ClearMark(markRestart))
	if err == nil {
		err = errors.Join(fs.Rename(c.Path(dirMoving), c.Path(DirDamaged)), syncDir(fs, c.Dir))
	}
	if err != nil {
		return fmt.Errorf("move corrupt files aside: %w", err)
	}
	return nil
}

func syncDir(fs vfs.FS, path string) error {
	dir, err := fs.OpenDir(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// ForgetHealing deletes what was put aside, because it has personal data. That happens a week after the healing, and
// only if the member has caught up, which shows that the boundary has all that was committed.
func (id *Identity) ForgetHealing(c *config.Config) error {
	if h, _ := id.LastHealing(); h.At == 0 || id.MayHeal() != nil {
		return nil
	}
	if err := os.RemoveAll(c.Path(DirDamaged)); err != nil {
		return err
	}
	return id.ClearMark(markHealed)
}

// DescribeDamage returns notices about damage in the log or the state, each with its remedy. The remedy depends on the
// number of voters, because a member heals only while the others have a quorum without it.
func (id *Identity) DescribeDamage(voters int) (notices []string) {
	replace := mail.ShellCommand("mailraft boundary token --replace", id.Name)
	if h, _ := id.LastHealing(); h.isRecent(24 * time.Hour) {
		notices = append(notices, fmt.Sprintf("repaired its corrupt log or state at %s (%s); "+
			`if "journalctl --dmesg --priority=err" shows disk errors, replace the disk and the member: %s`, h.At, h.Damage, replace))
	}

	damage := id.KnownDamage()
	if damage == nil {
		return notices
	}

	var remedy string
	switch reason := id.MayHeal(); {
	case voters == 1:
		remedy = `it is the only voter, so it cannot repair itself; run "mailraft snapshot save FILE", stop the member, ` +
			`move its data directory aside, run "mailraft snapshot restore FILE" with this backup or an older one, and salvage its mail`
	case voters == 2:
		remedy = `automatic repair is impossible with only two voters; stop both and run "mailraft boundary recover" on the other one; ` +
			"then rejoin this member with an empty data directory and salvage its mail: " + replace
	case reason != nil:
		remedy = fmt.Sprintf("%v; replace it and salvage its mail: %s", reason, replace)
	case id.HasJustRestartedToHeal():
		remedy = "it will retry within an hour (see its log for the cause); if this persists, replace it and salvage its mail: " + replace
	default:
		remedy = "it will repair itself once the other members have a quorum without it; start any that are down"
	}
	return append(notices, fmt.Sprintf("could not repair its corrupt log or state (%v); %s", damage, remedy))
}
