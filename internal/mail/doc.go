// Package mail defines the terms that all packages use: queue id, content, envelope,
// submission, outcome, reply and address. It also reads and changes message headers.
//
// It does not know disks, networks or Raft. Time and random numbers are passed to it. The state
// of a message in the queue is in package fsm.
package mail
