package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"mailraft/internal/files"
	"mailraft/internal/phrase"
	"mailraft/member/config"
)

// ErrUnusable means that using a data directory could make the cluster lose
// mail or committed changes. Either the directory is missing data that its
// member acknowledged, or the member has been removed from the cluster.
var ErrUnusable = errors.New("this data directory must not be used")

// NewestMailWarning applies to a member that the others have rejected. If a
// majority was restored from snapshots without noticing, the rejected member is
// the intact one, and we can't tell that from a restored or cloned one.
const NewestMailWarning = "if the other hosts were restored from snapshots or backups, its host may have the newest mail, " +
	`so keep its disk and see "Two restored hosts reject the intact one" in docs/queue/recovery.md`

// fileUnusable marks a data directory as unusable and contains the reason. The
// mark keeps the member from starting even when the peers that rejected it
// can't be reached.
const fileUnusable = "unusable"

// MarkUnusable prevents the member from starting with this data directory
// again, unless an administrator calls [Reinstate]. It returns why, joined with
// any error from writing the mark.
func (id *Identity) MarkUnusable(why error) error {
	if id.dir == "" { // simulated member with no directory
		return why
	}
	return errors.Join(why, id.SetMark(fileUnusable, why.Error()))
}

// Package peering manages the following marks.
const (
	// MarkRolledBack stops the member from voting until it has caught up. It's set
	// after a rollback, and after healing.
	MarkRolledBack = "rolled-back"
	// MarkWaitingForAdmin stops the member from connecting to the others. It's
	// set if the cluster was recovered without this member.
	MarkWaitingForAdmin = "waiting"
	// MarkMissingFrom holds the time after which accepted mail may have been
	// lost in a rollback. It's removed once that time has been reported to the
	// cluster through the Raft log.
	MarkMissingFrom = "missing-from"
	// MarkUnreportedRollback describes a rollback that hasn't been reported to
	// the cluster through the Raft log yet. Unlike MarkRolledBack, it isn't set
	// by healing.
	MarkUnreportedRollback = "reverted"
)

// SetMark durably sets a mark. reason becomes the file's contents, and is
// usually an explanation for the administrator.
func (id *Identity) SetMark(mark, reason string) error {
	return files.WriteFile(id.Path(mark), []byte(reason+"\n"))
}

// Mark returns the contents of a mark and whether it's set. To be safe, an
// unreadable mark is treated as set, with the read error as its reason.
func (id *Identity) Mark(mark string) (reason string, ok bool) {
	b, err := os.ReadFile(id.Path(mark))
	if errors.Is(err, os.ErrNotExist) || id.dir == "" { // simulated members have no directory
		return "", false
	}
	if err != nil {
		return err.Error(), true
	}
	return strings.TrimSpace(string(b)), true
}

// ClearMark durably removes a mark. It's not an error if the mark isn't set.
func (id *Identity) ClearMark(mark string) error {
	if err := os.Remove(id.Path(mark)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove marker file: %w", err)
	}
	return files.SyncDir(id.dir)
}

// HasRestrictions reports whether [Identity.ClearRestrictions] has a mark to remove.
func (id *Identity) HasRestrictions() bool {
	_, isRolledBack := id.Mark(MarkRolledBack)
	_, isWaiting := id.Mark(MarkWaitingForAdmin)
	return isRolledBack || isWaiting
}

// ClearRestrictions removes the marks that keep the member from voting or
// connecting to the others. It's used when an administrator recovers the
// cluster from this member after losing a majority, which makes its log
// complete by definition.
func (id *Identity) ClearRestrictions() error {
	return errors.Join(id.ClearMark(MarkRolledBack), id.ClearMark(MarkWaitingForAdmin))
}

// Reinstate clears the unusable and waiting marks, which a member sets when it
// concludes that the cluster has continued without it. Administrators use it if
// that conclusion was wrong or no longer applies. If it still holds, the member
// will set the mark again when it hears from its peers.
//
// The member must be stopped. Reinstate returns the reasons stored in the
// marks, or nil if neither was set.
func Reinstate(dir string) (reasons []string, err error) {
	unlock, err := files.LockDir(dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	id := &Identity{dir: IdentityDir(dir)}
	for _, mark := range []string{fileUnusable, MarkWaitingForAdmin} {
		if reason, ok := id.Mark(mark); ok {
			reasons = append(reasons, reason)
			if err := id.ClearMark(mark); err != nil {
				return reasons, err
			}
		}
	}
	return reasons, nil
}

// checkUsable returns an error wrapping ErrUnusable if the given identity
// directory has been marked unusable.
func checkUsable(identityDir string) error {
	why, err := os.ReadFile(filepath.Join(identityDir, fileUnusable))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read identity: %w", err)
	}
	// The saved reason may already end with ErrUnusable's text, so avoid repeating it.
	text, _ := strings.CutSuffix(strings.TrimSpace(string(why)), ": "+ErrUnusable.Error())
	return fmt.Errorf("%s: %w", text, ErrUnusable)
}

// ExitCode returns the process exit status for a fatal error. It's 78
// (EX_CONFIG in sysexits.h) if restarting won't help until an administrator
// fixes the configuration, data directory or binary, and 1 otherwise. Service
// managers can be configured not to restart after status 78.
func ExitCode(err error) int {
	const exitConfig = 78
	permanent := []error{ErrUnusable, ErrTooOld, ErrNoIdentity, ErrIdentityDamaged, ErrOtherMember, files.ErrWrongOwner}
	for _, e := range permanent {
		if errors.Is(err, e) {
			return exitConfig
		}
	}
	return 1
}

// RejoinHelp returns instructions for replacing a member whose data directory
// is unusable, and for salvaging the messages that exist only there. The first
// command works even if no other member is reachable.
func RejoinHelp(c *config.Config) string {
	list := phrase.ShellCommand("mailraft salvage", c.Dir)
	if c.Cluster.FormsItself() {
		return fmt.Sprintf("To list its undelivered messages, run \"%s\". To join with an empty disk instead,"+
			" stop this member, move the contents of %s elsewhere and start it again."+
			" Finally, run \"%s\" to send the messages that the other members are missing.",
			list, c.Dir, phrase.ShellCommand("mailraft salvage OLD-DATA --socket", c.Socket))
	}

	oldDir := c.Dir + ".old"
	replace := phrase.ShellCommand("mailraft boundary token --replace", c.Name)
	join := phrase.ShellCommand("mailraft boundary join --config", cmp.Or(c.File(), "FILE"))
	send := phrase.ShellCommand("mailraft salvage", oldDir, "--socket", c.Socket)
	return fmt.Sprintf("To list its undelivered messages, run \"%s\"."+
		" To replace this member, run \"%s\" on another member."+
		" Then move %s to %s on this host, run \"%s HOST:PORT\" with the token,"+
		" and start the member."+
		" Finally, run \"%s\" to send the messages that the other members are missing.",
		list, replace, c.Dir, oldDir, join, send)
}

// AddHint appends recovery instructions to err if it indicates an unusable or
// corrupt data directory. Other errors are returned unchanged.
//
// The instructions have the host rejoin as a new member, because a member must
// never return under the same identity with less data than it acknowledged.
func AddHint(c *config.Config, err error) error {
	if errors.Is(err, ErrUnusable) || errors.Is(err, ErrIdentityDamaged) {
		return fmt.Errorf("%w\n%s", err, RejoinHelp(c))
	}
	if IsDamage(err) {
		return fmt.Errorf("%w\nUnless it is repaired at the next startup, this data directory must not be used again. "+
			"%s To see what is corrupt, run \"%s\"", err, RejoinHelp(c), phrase.ShellCommand("mailraft disk check --dir", c.Dir))
	}
	return err
}
