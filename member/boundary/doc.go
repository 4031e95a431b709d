// Package boundary founds boundaries, and decides who belongs to one. A boundary is a group of servers that
// share one mail queue and one certificate authority (CA). The package creates and joins boundaries, admits
// members and API clients, and keeps certificates valid. It refuses peers that the state does not list.
//
// It knows no mail. What a peer may do after it was let in is decided by the packages
// that serve it.
//
//	found.go        creating a boundary
//	join.go         joining a boundary, as the new member sees it
//	authority.go    signing certificates
//	admission.go    admitting members and clients, and their tokens
//	certificate.go  renewing this member's certificate, and replacing the CA
//	renewal.go      renewing the certificates of clients
//	peers.go        refusing peers that the state does not list
//	remote.go       what a remote API client may do
//	client.go       the certificate of a command line that is not on a member
package boundary
