// Package deliver delivers the messages of this member. It is a scheduler with retries, backoff, and a circuit breaker for
// each destination. It asks the queue for due jobs, runs deliveries, decides when a recipient is tried again, and reports
// the outcomes.
//
// A single loop starts the deliveries, and each running one has a goroutine. A Transport
// hands the message over: see the packages remote and maildir. The package does not know Raft
// or the store. It declares interfaces for the queue, the content, the reports and the lease.
//
// DESIGN.md describes the guarantees and limits.
package deliver
