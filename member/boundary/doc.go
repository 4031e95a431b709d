// Package boundary manages membership of a boundary, a cluster of servers that
// share a mail queue and a certificate authority (CA). It creates and joins
// clusters, admits members and API clients, and keeps their certificates valid.
//
// [Init] and [Join] set up a new member's data directory. On a running member,
// [Authority] issues certificates and [Peers] decides who may connect. The
// package knows nothing about mail. What a peer can do once connected is up to
// the packages that serve it.
//
// The CA is stored in tables.Boundary, the cluster-wide row of the replicated
// state. That row's Boundary field is the cluster's ID, as is
// datadir.Identity.Boundary. The CA's private key is encrypted with a secret
// that all members share, so any member can sign certificates. To tolerate a
// slow clock, certificates are dated by the later of the wall clock and the
// state's time (certTime).
//
// Replacing the CA is called a rotation. Boundary.CA is always the CA that
// signs. During a rotation, Boundary.Rotation.CA is trusted too: it holds the
// new CA at first, and the old one after the two have swapped places.
//
// Each member also keeps the trusted CAs on disk, along with the log index that
// they're current as of (CAIndex). A member that's still catching up can have
// an older state, which must not be used to update its certificates.
//
//	found.go        creating a cluster
//	join.go         joining a cluster, from the new member's side
//	authority.go    signing certificates
//	membership.go   checking which cluster a host and its peers belong to
//	admission.go    creating join tokens and handling join requests
//	certificate.go  renewing this member's certificate and rotating the CA
//	renewal.go      renewing client certificates, from the member's side
//	peers.go        rejecting peers that aren't in the replicated state
//	remote.go       authorizing remote API clients
//	client.go       enrolling a remote CLI and renewing its certificate
package boundary
