// Package peering decides with which members this one exchanges messages, whether it may
// vote, and whether its data directory may be used at all.
//
// Raft assumes that a member never forgets what it has written. But operators restore disks from images (the
// member is then "rolled back"), copy them for tests, and recover boundaries without a majority. Then
// a member may lack entries that it has acknowledged, or belong to another history than
// its peers. Members find this out when they greet each other, which happens before each Raft
// connection. DESIGN.md has the rules.
//
//	greeting.go   what two members tell each other
//	greeter.go    the conversation, and what a member remembers of it
//	condition.go  what follows from the answers of the others
//	vote.go       when a member may vote whose disk was rolled back
//	heal.go       when a member may give up a damaged log and state
//	addresses.go  finding members whose addresses have changed
//	introduce.go  recording this member's own address
//	rollback.go   reporting that mail may be missing
//	report.go     what the status shows of all this
package peering
