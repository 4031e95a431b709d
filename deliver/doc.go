// Package deliver schedules the delivery of a member's queued messages. It
// handles concurrency limits, retries, circuit breaking and delivery status
// notifications (DSNs).
//
// The unit of work is a [Job]: one message for one destination. Each
// destination has its own queue, and the [Queue] interface covers all of them.
// A [Deliverer] runs a single loop that queries it for due jobs and starts a
// goroutine for each delivery. The goroutine passes the message to a
// [Transport], which returns a [RecipientResult] for each recipient. We turn
// each result into an outcome (delivered, deferred or failed) and commit the
// outcomes through the [Reporter]. The transports live in subpackages such as
// remote (SMTP and LMTP) and maildir.
//
// A [Destination] with Database set is the active copy of one of our own
// mailbox databases, which may be on any host. A failover replaces it with
// another copy and changes its Activation. Other destinations are external mail
// systems, except that an empty Addr means there's no server to contact, as for
// recipients that couldn't be routed.
//
// These terms come up throughout:
//
//   - A job is "in flight" from the time it starts until its outcomes have been
//     applied to the replicated state. Its state is kept in a flight. It's only
//     "running" until its transport returns, and it frees its slot before the
//     outcomes are reported.
//   - The "final step" is the one that can't be undone, such as sending the
//     final dot. It's only allowed if the member has held its [Lease] since the
//     job started.
//   - A "circuit" is a destination's circuit breaker and concurrency limit. A
//     failure opens it, and it then lets through an occasional message, called
//     a probe, until one gets a reply.
//   - A "slot" is a share of the member's limit on running deliveries.
//     Deliveries are classed as fast, slow or untested, and the last two can be
//     interrupted (evicted) to make room for newer ones.
//   - A "fault" is an attempt that crashed a member or hit an internal error.
//   - A "resubmission" redelivers mail that a mailbox database may have lost in
//     a failover or restore.
//
// A result with reply code 0 means "not attempted", and leaves the recipient
// due. A mail.Time is cluster time, which can jump, whereas a time.Time comes
// from this host's clock and is used to measure durations.
//
// The package doesn't depend on Raft or the content store. It reaches both
// through the interfaces in queue.go.
//
// Start reading at loop.go, then attempt.go. DESIGN.md describes the guarantees
// and limits.
package deliver
