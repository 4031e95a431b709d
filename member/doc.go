// Package member runs one member of a boundary, which is a group of servers that share one
// mail queue. It opens the data directory, starts Raft, content replication, SMTP, delivery
// and the admin API, connects these parts, and stops them in order.
//
// A Member is a whole process. Its Engine is everything that handles mail; the
// simulation runs engines with simulated disks and networks. Neither decides
// anything about a message: they propose commands to the state machine (package
// fsm), and act on the state that results.
//
// Start reading in member.go, which starts and stops a member, and in engine.go, which
// connects the parts of an engine. Each part that has a task of its own is a package:
//
//	member/config     the configuration file
//	member/datadir    the identity and the stores in the data directory
//	member/boundary   creating and joining a boundary, and who may connect
//	member/peering    with which members this member exchanges messages
//	member/proposal   proposing commands for the replicated log
//	member/queue      accepting mail, and selecting what is delivered next
//	member/copies     watching the copies of the databases
//	member/pressure   measuring disk space, memory and the length of the queue
//	member/report     the status and the metrics of this member
//	member/rates      the numbers for charts
//	member/tracker    what became of messages
//	member/alert      alerts to administrators
//	member/statehash  comparing the replicated state of all members
//	member/recovery   backup, restore, salvage, and recovery without a majority
//	cluster/repair    fetching missing content, and finding damage
//
// A data directory becomes a member in one of four ways: boundary.Init (the first member
// of a new boundary), boundary.Join, recovery.Recover (after a majority was lost), and
// recovery.Restore (from a backup).
package member
