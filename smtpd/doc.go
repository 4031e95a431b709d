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
//
// The server is independent of Raft and storage, and relies on three interfaces
// instead. A [Queue] accepts messages, a [Directory] validates recipients, and
// a [Gate] reports whether this member of the cluster can accept mail at all.
// If one of them returns a 4xx or 5xx *mail.Reply as its error, that reply is
// sent to the client unchanged. Any other error is logged, and the client gets
// a temporary failure.
//
// Our own Received header isn't part of the stored content. Its values are
// saved in a mail.Trace, and the header is added on delivery.
package smtpd
