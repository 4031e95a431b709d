// Package acks measures SMTP downtime from a test client's ledger, which
// records when the server acknowledged each message. First finds when service
// resumed, and LongestGap finds the longest outage.
package acks

import (
	"slices"
	"time"

	"mailraft/internal/ledger"
)

// First returns the time of the first acknowledgement after t, or false if
// there is none.
func First(l *ledger.Ledger, t time.Time) (time.Time, bool) {
	for _, a := range ackTimes(l) {
		if a.After(t) {
			return a, true
		}
	}
	return time.Time{}, false
}

// LongestGap returns the longest period between from and to in which no message
// was acknowledged.
func LongestGap(l *ledger.Ledger, from, to time.Time) time.Duration {
	longest, last := time.Duration(0), from
	for _, a := range append(ackTimes(l), to) {
		if a.Before(from) || a.After(to) {
			continue
		}
		longest = max(longest, a.Sub(last))
		last = a
	}
	return longest
}

// ackTimes returns the times of all acknowledgements in ascending order.
func ackTimes(l *ledger.Ledger) (times []time.Time) {
	for _, e := range l.Entries() {
		if !e.Acked.IsZero() {
			times = append(times, e.Acked)
		}
	}
	slices.SortFunc(times, time.Time.Compare)
	return times
}
