// Package remote delivers messages to mailbox servers over LMTP (RFC 2033) and
// to other mail systems over SMTP (RFC 5321). It reports a result for each
// recipient and leaves retry scheduling to package deliver.
//
// Transport is the entry point and pools idle connections. Each call to
// Transport.Deliver creates a delivery, which runs one or more transactions on
// a session with a target server.
//
// Start with transport.go. The protocol is in session.go (greeting through
// login) and delivery.go (MAIL through the replies to the final dot).
// pipeline.go implements command pipelining, reply.go classifies replies, and
// mx.go falls back between a destination's servers.
package remote
