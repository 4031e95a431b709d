// Package failover applies the commands that concern mailbox databases. An operator
// adds databases and their copies (database.go, copies.go). The system that replicates
// them reports how complete they are (report.go). The leader records which
// copies are healthy (health.go). The log entry that activates another copy also creates
// the resubmit request for the mail that this copy lacks (activation.go). A rating says whether a
// passive copy is fit for that (rating.go), and a reboot moves users only for a while (reboot.go).
//
// The package does not decide when to fail over. That is the task of the Active Manager
// in package resubmit.
package failover
