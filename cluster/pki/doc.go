// Package pki is the certificate authority (CA) of a boundary. Members and API clients prove who they are with its
// certificates, which contain an Identity. The package also creates the tokens with which new hosts get a certificate.
//
// Keys are ECDSA P-256. Ed25519 would be simpler, but clients of the API also use curl,
// browsers and other libraries, and some of them do not support it.
//
// The package knows no network, no state and no clock. The caller decides who may join, how
// often a token can be used, and which certificates are revoked.
package pki
