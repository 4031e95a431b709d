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
	"mailraft/fsm/tables"
)

// The layout is the version of the data directory's on-disk format, which is
// saved in Identity.Layout. A release must save a higher number before writing
// any files that its predecessor can't read, and may only do so once the
// cluster's upgrade is finished.
const (
	firstLayout   = 1
	currentLayout = 2 // the same files, but the log may start in format 2
)

// LayoutFor returns the layout for a new member of a cluster that uses the given
// log entry format. Such a member has no state for checkFormat to reject yet,
// and release 0.9.0 would ignore the format in the log's Found command.
func LayoutFor(format uint64) int {
	if format > 1 {
		return currentLayout
	}
	return firstLayout
}

// ErrTooOld means that the log entry format or data directory layout is newer
// than this binary supports.
var ErrTooOld = errors.New("this version of mailraft is too old for the cluster; " +
	"install the same version as the other members, or a newer one")

// checkLayout returns an error wrapping ErrTooOld if this version doesn't know
// the data directory's layout. It returns nil if the identity is missing or
// corrupt, since the mail in the stores may still be readable.
func checkLayout(dir string) error {
	var id Identity
	text, err := os.ReadFile(filepath.Join(IdentityDir(dir), fileMember))
	switch {
	case err != nil || unmarshalChecked(text, &id) != nil || id.ID == 0:
		return nil
	case id.Layout < firstLayout || id.Layout > currentLayout:
		return fmt.Errorf("%s uses layout %d, but this version only supports layouts %d to %d: %w",
			dir, id.Layout, firstLayout, currentLayout, ErrTooOld)
	}
	return nil
}

// checkFormat returns an error wrapping ErrTooOld if the cluster has enabled a
// newer format than this version supports, since we might misread the state or
// later log entries. The format versions the replicated data and is shared by
// the whole cluster, whereas the layout versions one member's files.
func checkFormat(settings *tables.Settings) error {
	if format := settings.Boundary.Format; format > fsm.Format {
		return fmt.Errorf("the state uses format %d, but this version only supports formats up to %d: %w", format, fsm.Format, ErrTooOld)
	}
	return nil
}
