// Package smtpd implements mailraft's SMTP server. It enforces policy and
// limits, streams each message to a [Queue], and replies 250 once the Queue has
// committed it.
//
// Create a [Server] with [New], then call [Server.Serve] for each port, passing
// a [Listener] that defines the port's TLS, authentication and relay rules. To
// follow a message through the code, start with session.go (MAIL and RCPT),
// then receive.go (DATA and BDAT).
//
// Commands are parsed by the go-smtp library. Package wire sits between go-smtp
// and the network, and handles TLS, command framing and message content.
// Package milter runs the listener's mail filters, if it has any.
//
// The server is independent of Raft and storage, and relies on three interfaces
// instead. A [Queue] accepts messages, a [Directory] validates recipients, and
// a [Gate] reports whether this member of the cluster can accept mail at all.
// If one of them returns a 4xx or 5xx *mail.Reply as its error, that reply is
// sent to the client unchanged. Any other error is logged, and the client gets
// a temporary failure.
//
// Each transaction's disk space and recipient lookups are "charged" to a
// mail.Client, which is a user, an IP address or a network. That lets the
// heaviest users be throttled first when either runs low.
//
// Stored content is never modified. Header fields that we add or strip, such as
// a missing Date or a Return-Path, are recorded in a mail.Overlay, which is
// applied whenever the message is read. With mail filters, those changes are
// made before the message is stored instead. The values for our own Received
// header are saved in a mail.Trace, and the header is added on delivery.
package smtpd
