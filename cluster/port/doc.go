// Package port implements the cluster port, the single TCP port on which a
// member talks to other members and API clients. Connections use mutual TLS
// 1.3, and ALPN (RFC 7301) selects the protocol: [Raft], [Link], [Content],
// [Join] or the HTTP [API].
//
// Start with [Listen], which opens a [Port]. [Port.Listener] then provides a
// net.Listener for each protocol, and [Port.Dial] connects to other members.
// The package doesn't interpret the data on these connections.
//
// A ping is a liveness check that opens a TCP connection and closes it without
// a handshake. Anyone can connect, so the number of concurrent handshakes is
// limited, and each must hold a slot (see accept.go).
//
// # Authentication
//
// Peers are identified only by their certificates (see package pki), never by
// hostname or address. The server must be a member, and the client's role must
// permit the protocol. Join is the exception, since a new host doesn't have a
// certificate yet. Credentials are fetched for every handshake, so a renewed
// certificate takes effect without a restart.
//
// Both sides also call Config.Allow during each handshake to reject peers such
// as removed members. [Port.Drop] closes their existing connections.
//
// After the handshake, the server either accepts the connection or sends a
// rejection reason, which Dial returns (see [Conn]). HTTP doesn't allow for
// this extra message, so a rejected API client gets a TLS alert on its first
// read instead.
package port
