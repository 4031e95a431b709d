package datadir

// The files of another version can look like damaged files, and the advice for damage is to give the directory up. This
// file recognizes such a directory before its stores are judged.

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/fsm"
)

// layout is the version of the files in a data directory. A release that writes files that its predecessor cannot read
// must record a higher number first, and may do so only after the upgrade is finished.
const layout = 1

// ErrTooOld reports that the boundary uses a format of log entries or a layout of files that this version does not know.
var ErrTooOld = errors.New("this version of mailraft is too old for the cluster; " +
	"install the same version as the other members, or a newer one")

var errOldDirectory = errors.New("the data directory is too old (written by a version before 0.9.0); " +
	"deliver its mail using that version, then create a new cluster")

// checkLayout returns an error if this version cannot read the files in a data directory. If the identity is missing
// or damaged, it returns nil, because the mail in the stores may still be readable.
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

// checkFormat returns ErrTooOld if this version may not understand the state or the log entries that follow.
func checkFormat(machine *fsm.FSM) error {
	if format := machine.Settings().Boundary.Format; format > fsm.Format {
		return fmt.Errorf("the state uses format %d, but this version only supports formats up to %d: %w", format, fsm.Format, ErrTooOld)
	}
	return nil
}
