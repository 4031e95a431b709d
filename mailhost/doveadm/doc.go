// Package doveadm runs Dovecot's administration commands on the local host.
//
// A [Server] runs a [Command] and returns an [Outcome], either by starting the
// doveadm program or over a connection to Dovecot's doveadm server. Start
// reading at [Server.Run]. This package doesn't interpret the commands: package
// mailbox builds and parses them, and package remote runs them on the other
// server.
//
// A [Surveyor] cheaply detects changed mailboxes and missing disks without
// involving Dovecot. It computes each mailbox's [Fingerprint] from the metadata
// of a few files.
package doveadm
