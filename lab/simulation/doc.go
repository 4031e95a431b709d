// Package simulation runs a boundary of real members in virtual time, injects
// faults, and checks afterwards that every delivery guarantee was kept.
//
// Each member consists of the same parts as in production: state machine,
// content store, Raft log, leases, replication and delivery. The simulation
// replaces only their surroundings: disks that lose unsynced data, a network
// that delays, cuts and resets connections, inaccurate clocks, a mailbox server
// and SMTP clients. The clients and the mailbox server record every operation,
// and the checks compare these records with the state of the members.
//
// The boundary has one of the shapes of package shape. shapes.go has the checks
// that each message is on the disks where it belongs, and on no others.
//
// Run injects a storm of short faults, and asks whether mail is lost. RunEpisode
// keeps one fault in place, and asks whether mail flows meanwhile. Neither runs
// the status, which needs a whole member.Member with real ports and files.
//
// Both must be called in a testing/synctest bubble. The seed decides which
// faults happen and when. The order of goroutines still varies, so a seed
// usually reproduces a failure, but not always.
package simulation
