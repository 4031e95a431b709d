// Package remote delivers messages to mailbox servers by LMTP (RFC 2033) and to other mail systems by SMTP (RFC 5321). A
// connection pool keeps sessions open for the next message.
//
// The dialogue with a server is in two files: session.go from the greeting to the login,
// and delivery.go from MAIL to the replies after the final dot. pipeline.go sends several
// commands at once, and reply.go interprets the replies.
//
// The package does not decide when a message is tried again.
package remote
