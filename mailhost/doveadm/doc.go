// Package doveadm runs Dovecot's administration commands, on this host and on the other server of a pair.
//
// It starts doveadm or speaks its protocol, reaches the other server over the link, and
// tells from a few files whether a mailbox has changed. It does not interpret what the commands do.
package doveadm
