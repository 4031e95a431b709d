// Package doveadm runs Dovecot's administration commands on this host.
//
// It starts doveadm or speaks its protocol, and tells from a few files whether a mailbox has changed.
// It does not interpret what the commands do.
package doveadm
