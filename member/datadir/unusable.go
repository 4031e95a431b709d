package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"mailraft/internal/files"
	"mailraft/internal/mail"
	"mailraft/member/config"
)

// ErrUnusable reports a data directory that must not be used, because the boundary
// would lose mail or decisions. Either it contains less than its member had
// acknowledged, or its member was removed from the boundary.
var ErrUnusable = errors.New("this data directory must not be used")

// fileUnusable contains the reason why a data directory must not be used. The other members recognize an old image of
// a disk by its low number of starts. Without this file, restarts would raise that number, until they accept the image.
const fileUnusable = "unusable"

// MarkUnusable prevents every later start with this data directory. It returns the reason,
// joined with the error if the mark cannot be written.
func (id *Identity) MarkUnusable(why error) error {
	if id.dir == "" { // in a simulation
		return why
	}
	return errors.Join(why, id.SetMark(fileUnusable, why.Error()))
}

// A mark is a small file beside the identity. It limits what a member may do, also after a restart.
// See package peering.
const (
	MarkRolledBack = "rolled-back" // the disk was restored from an old image, so the member does not vote
	MarkWaiting    = "waiting"     // the boundary was recovered without the member, so it connects to no other member
	// MarkMissingFrom has the time from which a restored disk may lack mail. It is removed when that time is in the log.
	MarkMissingFrom = "missing-from"
	// MarkReverted describes a rollback of the disk that isn't in the log yet. Unlike MarkRolledBack, healing doesn't set it.
	MarkReverted = "reverted"
)

// SetMark sets a mark, with its reason.
func (id *Identity) SetMark(mark, reason string) error {
	return files.WriteFile(id.Path(mark), []byte(reason+"\n"))
}

// Mark returns the reason for a mark, and whether it is set. For safety, a mark that cannot be read counts as set.
func (id *Identity) Mark(mark string) (reason string, ok bool) {
	b, err := os.ReadFile(id.Path(mark))
	if errors.Is(err, os.ErrNotExist) || id.dir == "" { // an identity without a directory is simulated
		return "", false
	}
	if err != nil {
		return err.Error(), true
	}
	return strings.TrimSpace(string(b)), true
}

// ClearMark removes a mark.
func (id *Identity) ClearMark(mark string) error {
	if err := os.Remove(id.Path(mark)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove marker file: %w", err)
	}
	return files.SyncDir(id.dir)
}

// ClearLimits removes the marks that keep a member from voting. It is for a recovery, in which an operator
// makes this member the only one, because a majority was lost. Its log is then the complete one by definition.
func (id *Identity) ClearLimits() error {
	return errors.Join(id.ClearMark(MarkRolledBack), id.ClearMark(MarkWaiting))
}

// Reinstate lets a data directory be used again that its member has put out of use, because the other members had
// continued without it. An operator does this if that conclusion was wrong, or no longer holds. It is safe, because
// the member asks the others again at its next start.
//
// Reinstate returns the reasons that were recorded, or none if the directory was in use. The member must not be running.
func Reinstate(dir string) (reasons []string, err error) {
	unlock, err := files.LockDir(dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	id := &Identity{dir: IdentityDir(dir)}
	for _, mark := range []string{fileUnusable, MarkWaiting} {
		if reason, ok := id.Mark(mark); ok {
			reasons = append(reasons, reason)
			if err := id.ClearMark(mark); err != nil {
				return reasons, err
			}
		}
	}
	return reasons, nil
}

// checkUsable returns an error if the data directory was marked as unusable.
func checkUsable(identity string) error {
	why, err := os.ReadFile(filepath.Join(identity, fileUnusable))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read identity: %w", err)
	}
	text, _ := strings.CutSuffix(strings.TrimSpace(string(why)), ": "+ErrUnusable.Error())
	return fmt.Errorf("%s: %w", text, ErrUnusable)
}

// ExitCode returns the exit status for a fatal error. It is 78 (EX_CONFIG of
// sysexits.h) if a restart does not help, because the administrator must correct
// the configuration, or repair or replace the data directory or the binary. Service
// managers can be configured not to restart a process that exits with this status.
func ExitCode(err error) int {
	const exitConfig = 78
	lasting := []error{ErrUnusable, ErrTooOld, errOldDirectory, ErrNoIdentity, ErrIdentityDamaged, ErrOtherMember, files.ErrForeign}
	for _, e := range lasting {
		if errors.Is(err, e) {
			return exitConfig
		}
	}
	return 1
}

// rejoinHelp explains how to bring a member back whose data directory must not be used, and how
// to send the messages that only this directory has. The first command works without other
// members.
func rejoinHelp(c *config.Config) string {
	oldDir := c.Dir + ".old"
	list := mail.ShellCommand("mailraft salvage", c.Dir)
	replace := mail.ShellCommand("mailraft boundary token --replace", c.Name)
	send := mail.ShellCommand("mailraft salvage", oldDir, "--socket", c.Socket)
	return fmt.Sprintf("To list its undelivered messages, run \"%s\"."+
		" To replace this member, run \"%s\" on another member."+
		" Then move %s to %s on this host, run \"mailraft boundary join --config FILE HOST:PORT\" with the token,"+
		" and start the member."+
		" Finally, run \"%s\" to send the messages that the other members are missing.",
		list, replace, c.Dir, oldDir, send)
}

// AddRemedy adds to an error what to do about a data directory that cannot be used
// any more. The member must not return under the same identity with less data than it
// has acknowledged, so it joins again as a new member.
func AddRemedy(c *config.Config, err error) error {
	if errors.Is(err, ErrUnusable) || errors.Is(err, ErrIdentityDamaged) {
		return fmt.Errorf("%w\n%s", err, rejoinHelp(c))
	}
	if IsDamage(err) {
		return fmt.Errorf("%w\nUnless it is repaired at the next startup, this data directory must not be used again. "+
			"%s To see what is corrupt, run \"%s\"", err, rejoinHelp(c), mail.ShellCommand("mailraft disk check --dir", c.Dir))
	}
	return err
}
