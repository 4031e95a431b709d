package main

import (
	"errors"

	"mailraft/admin/api"

	"github.com/urfave/cli/v2"
)

// stateCommand returns the "state" commands, which check that replication is
// working. Every member applies the same Raft log, so their states must be
// identical at a given index. A hash mismatch indicates a bug or disk
// corruption.
func stateCommand() *cli.Command {
	return hide(newGroup("state", "compare replicated state across members",
		newQuery("hash",
			"print the hash of each member's state at the same log entry\n"+
				"Exit code: 0 if all members have the same state, 1 if they differ or a member did not respond.",
			noArguments, compareStateHashes),
	))
}

func compareStateHashes(s *session) error {
	h, err := post[api.Hashes](s, "/v1/state/hash", nil, &api.ChangeRequest{})
	if err != nil {
		return err
	}

	// "-o id" prints the common hash, or an empty line if there isn't one.
	id := ""
	if h.Equal {
		id = h.Items[0].Hash
	}
	err = printDocument(s, h, id, func(w screen) {
		t := newTable(w, "member\tindex\thash")
		for _, m := range h.Items {
			if m.Error != "" {
				t.addRow(m.Member, "-", m.Error)
			} else {
				t.addRow(m.Member, m.Index, m.Hash)
			}
		}
		t.Flush()
	})

	if err == nil && !h.Equal {
		err = errors.New("the states differ, or a member did not respond")
	}
	return err
}
