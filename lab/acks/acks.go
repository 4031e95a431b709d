// Package acks finds out from a ledger when mail was accepted, and for how long it was not.
package acks

import (
	"slices"
	"time"

	"mailraft/internal/ledger"
)

// First returns the time of the first acknowledgement after t, and false if there is none.
func First(l *ledger.Ledger, t time.Time) (time.Time, bool) {
	for _, a := range list(l) {
		if a.After(t) {
			return a, true
		}
	}
	return time.Time{}, false
}

// LongestGap returns the longest time without an acknowledgement between from and to.
func LongestGap(l *ledger.Ledger, from, to time.Time) time.Duration {
	longest, last := time.Duration(0), from
	for _, a := range append(list(l), to) {
		if a.Before(from) || a.After(to) {
			continue
		}
		longest = max(longest, a.Sub(last))
		last = a
	}
	return longest
}

// list returns the times of all acknowledgements, the earliest first.
func list(l *ledger.Ledger) (times []time.Time) {
	for _, e := range l.Entries() {
		if !e.Acked.IsZero() {
			times = append(times, e.Acked)
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	return times
}
