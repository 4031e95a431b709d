package safetynet

import (
	"slices"

	"mailraft/fsm/tables"
)

// Shortfall is the mail that users may lack after an activation, because its request could not restore it. No sender learns of
// that, so the status must tell the operator. Mail that the copy was known to have is no part of it (tables.Copied).
type Shortfall struct {
	Refused int // deliveries that have failed, and that no later request has repeated
	Gaps    []tables.RequestGap
	Aliases []tables.RequestAlias
}

// Exists reports whether any mail may be missing.
func (s Shortfall) Exists() bool { return s.Refused+len(s.Gaps)+len(s.Aliases) > 0 }

// FindShortfall sums up the request of an activation and its shadow requests. It returns the zero value for any other
// request, and for one that was dismissed. An open request counts too, because one full mailbox keeps it open for days.
func FindShortfall(t tables.Tables, root tables.Request) (s Shortfall) {
	if root.Activation == 0 || root.Parent != 0 || root.Dismissed {
		return s
	}

	parts := slices.AppendSeq([]tables.Request{root}, tables.LoadEach(slices.Values(root.Children), t.Request))
	for _, r := range parts {
		s.Refused += r.Counts.Unrestored
		s.Gaps = append(s.Gaps, cutGaps(r.Gaps, 0, root.Copied.Before)...)
		s.Aliases = append(s.Aliases, r.Aliases...)
	}
	return s
}
