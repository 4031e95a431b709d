package fsm

import (
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// KindNext exists only in the next release.
const KindNext command.Kind = 127

// applyNext writes a row, so that the state of a member that applied the entry
// differs from the state of one that did not.
func applyNext(t *tables.Tx, _ []byte) command.Result {
	t.Set(tables.Key("rNext"), nil)
	return command.Result{Count: 1}
}

func init() {
	handlers[KindNext] = applyNext
	formatByKind[KindNext] = Format
}
