// Package member runs a mailraft server as one member of a boundary, a cluster
// of servers that share a mail queue. It opens the data directory, wires
// together Raft, content replication, SMTP, delivery and the admin API, and
// shuts them down in the right order.
//
// [Member] is the complete server. It embeds an [Engine], the mail-handling
// core, which the simulation also runs on its own with simulated disks and
// networks. Neither type makes decisions about messages. They propose commands
// to the replicated state machine (package fsm) and act on the resulting state.
//
// A witness is a member that votes but doesn't accept or deliver mail. It only
// stores message content when too few other members can.
//
// Background tasks are started with Engine.spawn or Engine.work.Go, and the
// stores stay open until they've returned. Cleanup is registered with
// Engine.onClose, and runs in reverse order.
//
// Start reading at [Start] in member.go, then see engine.go for how the
// components fit together. Most of the work is done in other packages:
//
//	member/config     configuration file
//	member/datadir    identity and stores in the data directory
//	member/boundary   creating and joining a cluster, certificates, access control
//	member/formation  forming and joining a cluster with a shared secret
//	member/peering    deciding which members it's safe to talk to
//	member/proposal   proposing commands to the replicated log
//	member/queue      accepting mail and scheduling deliveries
//	member/copies     monitoring mailbox database copies
//	member/gauge      measuring disk space, memory use and queue length
//	member/settingsfile  applying routes and parameters declared in a file
//	member/report     this member's status and metrics
//	member/rates      time series for the console's charts
//	member/tracker    message tracking
//	member/alert      alerting administrators
//	member/statehash  comparing the members' replicated state
//	member/recovery   backup, restore, salvage and recovery from quorum loss
//	cluster/repair    fetching missing content and detecting corruption
//
// Before a member can start, its data directory must be initialized by
// boundary.Init (for a cluster's first member), boundary.Join, recovery.Recover
// (after losing a majority) or recovery.Restore (from a backup). A [Candidate]
// takes care of the first two if the configuration lists the expected members.
package member
