// Package peering protects a cluster from members whose disks have been rolled
// back or cloned. It decides which members this one talks to, whether it can
// vote, and whether its data directory can be used at all.
//
// Raft assumes that a member never forgets what it has written. In practice,
// administrators restore disks from old images, clone them for testing, and
// recover clusters that have lost their majority. A member can then be missing
// entries that it acknowledged, or have a different history from its peers. To
// detect this, members exchange greetings before every Raft connection.
//
// Start with [Greeter], which performs that handshake and acts on the results.
// [Addresses] locates members that have moved, and [Heal] replaces a corrupt
// log and state. DESIGN.md explains why the rules are safe.
//
//	greeting.go   handshake messages
//	greeter.go    the handshake itself
//	condition.go  deriving this member's condition from its peers' greetings
//	vote.go       deciding when a rolled-back member can vote
//	heal.go       deciding when to discard a corrupt log and state
//	addresses.go  locating members that have moved
//	introduce.go  recording this member's address and settings
//	rollback.go   reporting that mail may have been lost
//	revert.go     reporting that this member's disk was reverted
//	report.go     notices for "mailraft status"
package peering
