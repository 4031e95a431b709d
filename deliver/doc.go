// Package deliver schedules the delivery of a member's queued messages. It
// handles concurrency limits, retries, circuit breaking and delivery status
// notifications (DSNs).
//
// The unit of work is a [Job]: one message for one destination. A [Deliverer]
// runs a single loop that queries the [Queue] for due jobs and starts a
// goroutine for each delivery. The goroutine passes the message to a
// [Transport], decides whether each recipient is delivered, deferred or failed,
// and records those outcomes through the [Reporter]. The transports live in
// subpackages such as remote (SMTP and LMTP) and maildir.
//
// Two terms come up throughout. A job is "in flight" from the time it starts
// until its outcomes have been applied to the replicated state. A delivery's
// "final step" is the one that can't be undone, such as sending the final dot.
//
// The package doesn't depend on Raft or the content store. It reaches both
// through the interfaces in queue.go.
//
// Start reading at loop.go, then attempt.go. DESIGN.md describes the guarantees
// and limits.
package deliver
