// Package mailbox is a typed client for the mail of one user on one Dovecot. Its methods build the commands of doveadm and of our
// hook, and parse their output.
//
// It has no rules and no memory: it knows neither the other server nor what an earlier command has seen. An error of a command
// is a *doveadm.Outcome.
package mailbox
