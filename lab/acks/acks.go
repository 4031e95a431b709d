// Package acks finds out from a ledger when mail was accepted, and for how long it was not.
package acks

import (
	"time"

	"mailraft/internal/ledger"
)

// First returns the time of the first acknowledgement after t, and false if there is none.
func First(l *ledger.Ledger, t time.Time) (time.Time, bool) {
	var first time.Time
	for _, a := range l.Acks() {
		if a.After(t) && (first.IsZero() || a.Before(first)) {
			first = a
		}
	}
	return first, !first.IsZero()
}

// LongestGap returns the longest time without an acknowledgement between from and to.
func LongestGap(l *ledger.Ledger, from, to time.Time) time.Duration {
	longest, last := time.Duration(0), from
	for _, a := range append(l.Acks(), to) {
		if a.Before(from) || a.After(to) {
			continue
		}
		longest = max(longest, a.Sub(last))
		last = a
	}
	return longest
}
