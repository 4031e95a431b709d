// Package doveadm runs Dovecot's administration commands, on this host and on the other server of a pair.
//
// It starts doveadm or speaks its protocol, reaches the other server through an encrypted tunnel to an agent, and
// tells from a few files whether a mailbox has changed. It does not interpret what the commands do.
package doveadm
