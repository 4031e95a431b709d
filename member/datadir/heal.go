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
	"mailraft/store"
	"mailraft/store/raftlog"
	"mailraft/store/state"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// The log and state are fully replicated, so a member can heal by moving both
// aside and fetching them again. The member keeps its identity and message
// content. It has forgotten log entries that it acknowledged, so it's treated
// like a member whose disk was rolled back to an older image: MarkRolledBack
// stops it from voting until it has caught up.
//
// This file handles the on-disk steps, and tracks their progress in marks.
// Package peering decides when it's safe to heal.

// Healing is the on-disk record of a member's most recent healing.
type Healing struct {
	At     mail.Time `json:"at"`
	Damage string    `json:"damage"`
	// StartNumber identifies the process that healed, by the number of times
	// the member had started (Identity.Starts). That process can vote again as
	// soon as it has applied Index. A later one needs more checks, since it
	// could be running on an old disk image.
	StartNumber uint64 `json:"start"`
	Term        uint64 `json:"term"`  // highest term known to the other voters; older leaders must not be followed
	Index       uint64 `json:"index"` // leader's last log index, which covers everything the member lost
}

const (
	// DirDamaged holds the corrupt log and state, plus hard links to the
	// content files that existed at the time. "mailraft salvage" can recover
	// mail from it, as from a data directory.
	DirDamaged = "damaged"
	dirMoving  = "damaged.new"     // renamed to DirDamaged once it has the log, state and content
	dirLinking = "damaged.content" // staging area for the hard links, filled before anything is moved

	markDamaged = "damaged" // corruption found while running, which startup might not detect
	// markHealing holds the Healing being attempted. It's only copied to
	// markHealed once the move begins, so that a failed attempt doesn't count.
	markHealing = "healing"
	markHealed  = "healed"          // most recent Healing
	markRestart = "restart-to-heal" // time of the last restart to heal

	minHealInterval        = 7 * 24 * time.Hour // a disk that's corrupted again this soon must be replaced
	minHealRestartInterval = time.Hour          // between restarts to heal, since each failed attempt can interrupt mail
)

// IsDamage reports whether err was caused by a corrupt log or state, or by a
// mismatch between the two.
func IsDamage(err error) bool {
	return errors.Is(err, state.ErrDamaged) || errors.Is(err, raftlog.ErrDamaged) || errors.Is(err, raftlog.ErrMismatch)
}

// RecordDamage saves a fatal error for the next process to retrieve with
// [Identity.KnownDamage]. It does nothing unless [IsDamage] is true for err.
func (id *Identity) RecordDamage(err error) {
	if IsDamage(err) {
		_ = id.SetMark(markDamaged, err.Error()) // best effort; otherwise the next process will rediscover it
	}
}

// KnownDamage returns the error saved by [Identity.RecordDamage], or nil. The
// stores may open successfully despite this corruption.
func (id *Identity) KnownDamage() error {
	if text, ok := id.Mark(markDamaged); ok {
		return errors.New(text)
	}
	return nil
}

// LastHealing returns the most recent healing. It returns the zero value if the
// member has never healed, or if [Identity.ExpireHealing] has removed the
// record. If the record is corrupt, the error wraps [ErrIdentityDamaged].
func (id *Identity) LastHealing() (h Healing, err error) {
	if text, ok := id.Mark(markHealed); ok {
		if err := unmarshalChecked([]byte(text), &h); err != nil {
			return h, fmt.Errorf("%w: %s: %w", ErrIdentityDamaged, id.Path(markHealed), err)
		}
	}
	return h, nil
}

// isRecent reports whether h happened within the given duration of now. A time
// in the future counts too, as long as the clock error is smaller than the
// duration.
func (h Healing) isRecent(within time.Duration) bool {
	return h.At != 0 && cluster.WallNow().Sub(h.At).Abs() < within
}

// CheckCanHeal returns an error if the member isn't allowed to heal: it has
// healed in the last week, it hasn't caught up since it last healed
// (MarkRolledBack is still set), the record of that healing is corrupt, or it's
// waiting for an administrator because the cluster was recovered without it. It
// doesn't check whether the other members have a quorum.
func (id *Identity) CheckCanHeal() error {
	if _, waiting := id.Mark(MarkWaitingForAdmin); waiting {
		return errors.New("it is waiting for an administrator")
	}
	h, err := id.LastHealing()
	if _, isRolledBack := id.Mark(MarkRolledBack); h.isRecent(minHealInterval) || h.At != 0 && isRolledBack {
		return fmt.Errorf("it already repaired corruption at %s, so its disk is unreliable", h.At)
	}
	return err
}

// RecordRestartToHeal records that the member is about to restart in order to
// heal. A running member can't heal, because its stores have to be closed
// first.
func (id *Identity) RecordRestartToHeal() error {
	return id.SetMark(markRestart, strconv.FormatInt(int64(cluster.WallNow()), 10))
}

// RecentlyRestartedToHeal reports whether the member restarted to heal within
// the last hour, in which case it shouldn't try again yet.
func (id *Identity) RecentlyRestartedToHeal() bool {
	text, _ := id.Mark(markRestart)
	at, err := strconv.ParseInt(text, 10, 64)
	return err == nil && cluster.WallNow().Sub(mail.Time(at)).Abs() < minHealRestartInterval
}

// Heal moves the log and state to [DirDamaged] and marks the member as rolled
// back. It sets h.At and h.StartNumber before saving h, and the caller supplies
// the other fields. The stores must be closed, and [Identity.CheckCanHeal] must
// have succeeded.
//
// Heal is crash-safe: either nothing has been moved, or
// [Identity.FinishHealing] will complete the move.
func (id *Identity) Heal(c *config.Config, fs vfs.FS, h Healing) error {
	h.At, h.StartNumber = cluster.WallNow(), id.Starts
	// The checksum lets LastHealing detect a corrupt record.
	text, err := marshalChecked(h)
	if err != nil {
		return err
	}
	// Files from an earlier healing can be deleted, because CheckCanHeal has
	// confirmed that the member caught up afterwards.
	if err := errors.Join(fs.RemoveAll(c.Path(DirDamaged)), id.SetMark(MarkRolledBack, "its log or state was corrupt")); err != nil {
		return err
	}
	if err := linkContent(c, fs); err != nil {
		return fmt.Errorf("preserve message content for the corrupt state: %w", err)
	}
	if err := id.SetMark(markHealing, string(text)); err != nil {
		return err
	}
	// Creating dirMoving is the point of no return. Once it exists,
	// FinishHealing will complete the move, even after a crash.
	if err := errors.Join(fs.MkdirAll(c.Path(dirMoving), 0o700), store.SyncDir(fs, c.Dir)); err != nil {
		return fmt.Errorf("move corrupt files aside: %w", err)
	}
	return id.FinishHealing(c, fs)
}

// linkContent hard-links the content files into dirLinking. After healing, the
// member deletes any content that its new state doesn't reference. The links
// keep it available for salvage in case the other members lose their disks.
func linkContent(c *config.Config, fs vfs.FS) error {
	if err := errors.Join(fs.RemoveAll(c.Path(dirLinking)), fs.MkdirAll(c.Path(dirLinking), 0o700)); err != nil {
		return err
	}
	names, err := fs.List(c.Path(DirContent))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, name := range names {
		if name == "LOCK" { // the content store's lock file; sharing it with the running member would block salvage
			continue
		}
		if err := fs.Link(c.Path(DirContent, name), c.Path(dirLinking, name)); err != nil {
			return err
		}
	}
	return store.SyncDir(fs, c.Path(dirLinking))
}

// FinishHealing completes the move started by [Identity.Heal], and does nothing
// if there isn't one in progress. It must be called before opening the stores.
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

	// Clear the marks before the final rename. Once dirMoving is gone, a crash
	// would leave them set, and markDamaged would make the new log and state
	// look corrupt.
	err := errors.Join(store.SyncDir(fs, c.Path(dirMoving)), store.SyncDir(fs, c.Dir),
		id.ClearMark(markHealing), id.ClearMark(markDamaged), id.ClearMark(markRestart))
	if err == nil {
		err = errors.Join(fs.Rename(c.Path(dirMoving), c.Path(DirDamaged)), store.SyncDir(fs, c.Dir))
	}
	if err != nil {
		return fmt.Errorf("move corrupt files aside: %w", err)
	}
	return nil
}

// ExpireHealing deletes [DirDamaged], which contains personal data, and the
// record of the healing. It does nothing until a week has passed and the member
// has caught up, which proves that the cluster has every committed entry.
func (id *Identity) ExpireHealing(c *config.Config) error {
	// CheckCanHeal only succeeds once both conditions are met.
	if h, _ := id.LastHealing(); h.At == 0 || id.CheckCanHeal() != nil {
		return nil
	}
	if err := os.RemoveAll(c.Path(DirDamaged)); err != nil {
		return err
	}
	return id.ClearMark(markHealed)
}

// DescribeDamage returns status notices about current corruption and any
// healing in the last 24 hours, each with a suggested fix. The fix depends on
// the number of voters in the cluster, because a member can only heal if the
// others have a quorum without it.
func (id *Identity) DescribeDamage(voters int) (notices []mail.MemberProblem) {
	if h, _ := id.LastHealing(); h.isRecent(24 * time.Hour) {
		repaired := mail.Problemf("repaired-state", "", "repaired its corrupt log or state at %s (%s)", h.At, h.Damage)
		notices = append(notices, repaired.WithFixes(
			mail.Fix{Label: "Check for disk errors", Task: mail.TaskShowDiskErrors},
			ReplaceFix("If you find any, replace the disk and the member")))
	}

	damage := id.KnownDamage()
	if damage == nil {
		return notices
	}

	var hint string
	var fixes []mail.Fix
	switch reason := id.CheckCanHeal(); {
	case voters == 1:
		hint = "it is the only voter, so it cannot repair itself; save a backup, stop the member, " +
			"move its data directory aside, restore this backup or an older one, and salvage its mail"
		fixes = []mail.Fix{
			{Label: "Save a backup", Task: mail.TaskRun, Command: "mailraft snapshot save - > FILE"},
			{Label: "See how to restore it", Command: "mailraft snapshot restore --help"},
		}
	case voters == 2:
		hint = "automatic repair is impossible with only two voters; stop both and recover the cluster on the other one; " +
			"then rejoin this member with an empty data directory and salvage its mail"
		fixes = []mail.Fix{
			{Label: "See how to recover the cluster on the other member", Command: "mailraft boundary recover --help"},
			ReplaceFix("After the recovery, rejoin " + id.Name),
		}
	case reason != nil:
		hint = fmt.Sprintf("%v; replace it and salvage its mail", reason)
		fixes = []mail.Fix{ReplaceFix("Replace " + id.Name)}
	case id.RecentlyRestartedToHeal():
		hint = "it will retry within an hour (see its log for the cause); if this persists, replace it and salvage its mail"
		fixes = []mail.Fix{ReplaceFix("If the next attempt fails, replace " + id.Name)}
	default:
		hint = "it will repair itself once the other members have a quorum without it; start any that are down"
	}
	p := mail.Problemf("corrupt-state", "", "could not repair its corrupt log or state (%v); %s", damage, hint)
	return append(notices, p.WithFixes(fixes...))
}

// ReplaceFix returns a fix that replaces the member that has the problem.
func ReplaceFix(label string) mail.Fix { return mail.Fix{Label: label, Task: mail.TaskReplace} }
