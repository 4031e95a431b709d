// Package remote delivers messages to mailbox servers over LMTP (RFC 2033) and
// to other mail systems over SMTP (RFC 5321). It reports a result for each
// recipient and leaves retry scheduling to package deliver.
//
// [Transport] is the entry point. Each call to [Transport.Deliver] creates a
// delivery, which runs one or more transactions on a session, an open
// connection to a target (a server and its settings). Idle sessions are pooled,
// and watched in case the server hangs up, so call wakeOrClose before using one
// again.
//
// These conventions apply throughout:
//
//   - Recipients are identified by their index in Attempt.Recipients, which is
//     also their index in delivery.results.
//   - A recipient is "pending" while its reply code is 0. Zeroing a result
//     makes it pending again, and one that's still pending at the end counts as
//     not attempted.
//   - A result marked Down means that the server is unusable for all mail,
//     which trips package deliver's circuit breaker. Uncertain means that the
//     server may have accepted the message.
//   - Just before the final dot, Attempt.BeginFinalStep checks that this member
//     may still deliver the message. If not, the delivery is "vetoed", and its
//     pending recipients must stay pending.
//   - An error may hold a reply from the server, which serverReply extracts. An
//     error of type *mail.Reply is one that we wrote ourselves.
//   - errNeedNewConnection makes Transport.deliverTo retry the pending
//     recipients right away on a new connection.
//
// Start with transport.go. The protocol is in session.go (greeting through
// STARTTLS), auth.go (login) and delivery.go (MAIL through the replies to the
// final dot). pipeline.go implements command pipelining, reply.go classifies
// replies, and mx.go falls back between a destination's servers.
package remote
