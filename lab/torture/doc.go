// Package torture runs a boundary of real processes under load and injects random
// faults. After the last fault it waits until the boundary has recovered, and
// checks that every message that was acknowledged with 250 was delivered.
//
// It stays within the delivery guarantees: any number of processes, links, clocks
// and full disks can fail at the same time, but only one disk is damaged or wiped
// at a time, and only when all members have all content.
//
// An episode has only one fault, which leaves a member half alive for a long time.
// It also checks that mail flows meanwhile, and that the status tells the truth.
package torture
