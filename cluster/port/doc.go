// Package port implements the cluster port of a member. All its connections use TLS 1.3
// with certificates on both sides. ALPN (RFC 7301) selects one of several protocols: Raft,
// requests between members, content, joining, and the HTTP API.
//
// A peer is identified only by its certificate (package pki), not by a host name or
// address. The dialling side must have a certificate that allows the protocol. Joining is
// the exception, because a new host has none yet. The listening side is always a member.
// Both sides also call Config.Allow in each handshake, which refuses removed members.
// Port.Drop closes their open connections.
//
// After the handshake, the listening side sends one byte, which accepts the connection or
// announces the reason for a refusal. So Dial returns this reason. HTTP has no room for
// this byte. There a refused client gets a TLS alert, which it notices at its first read.
//
// The package does not read the data on a connection. It reads the credentials again in
// each handshake, so a renewed certificate is used without a restart.
package port
