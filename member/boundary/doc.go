// Package boundary manages membership of a boundary, a cluster of servers that
// share a mail queue and a certificate authority (CA). It creates and joins
// clusters, admits members and API clients, and keeps their certificates valid.
//
// [Init] and [Join] set up a new member's data directory. On a running member,
// [Authority] issues certificates and [Peers] decides who may connect. The
// package knows nothing about mail. What a peer can do once connected is up to
// the packages that serve it.
//
//	found.go        creating a cluster
//	join.go         joining a cluster, from the new member's side
//	authority.go    signing certificates
//	admission.go    creating join tokens and handling join requests
//	certificate.go  renewing this member's certificate and rotating the CA
//	renewal.go      renewing client certificates, from the member's side
//	peers.go        rejecting peers that aren't in the replicated state
//	remote.go       authorizing remote API clients
//	client.go       enrolling a remote CLI and renewing its certificate
package boundary
