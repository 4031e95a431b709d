package datadir

// Files written by a different version of mailraft can look corrupt, which
// would lead us to advise discarding the directory. The checks in this file run
// first, so that a version mismatch is reported as such.

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/fsm"
)

// layout is the version of the data directory's on-disk format. A release must
// record a higher number before writing any files that its predecessor can't
// read, and may only do so once the upgrade is finished.
const layout = 1

// ErrTooOld means that the log entry format or data directory layout is newer
// than this binary supports.
var ErrTooOld = errors.New("this version of mailraft is too old for the cluster; " +
	"install the same version as the other members, or a newer one")

var errOldDirectory = errors.New("the data directory is too old (written by a version before 0.9.0); " +
	"deliver its mail using that version, then create a new cluster")

// checkLayout returns an error if the data directory's layout is older or newer
// than this version supports. It returns nil if the identity is missing or
// corrupt, since the mail in the stores may still be readable.
func checkLayout(dir string) error {
	var id Identity
	text, err := os.ReadFile(filepath.Join(IdentityDir(dir), fileMember))
	switch {
	case err != nil || unmarshalChecked(text, &id) != nil || id.ID == 0:
		return nil
	case id.Layout < layout:
		return fmt.Errorf("%s: %w", dir, errOldDirectory)
	case id.Layout > layout:
		return fmt.Errorf("%s was written by a newer version: %w", dir, ErrTooOld)
	}
	return nil
}

// checkFormat returns an error wrapping ErrTooOld if the cluster has enabled a
// newer format than this version supports. We might misread the state or later
// log entries.
func checkFormat(machine *fsm.FSM) error {
	if format := machine.Settings().Boundary.Format; format > fsm.Format {
		return fmt.Errorf("the state uses format %d, but this version only supports formats up to %d: %w", format, fsm.Format, ErrTooOld)
	}
	return nil
}
