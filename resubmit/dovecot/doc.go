// Package dovecot is the part of mailraft that runs on a Dovecot server. It provides the
// settings that a failover needs, keeps a pair of servers synchronized, and puts away the second
// delivery of a message.
//
// It works only through Dovecot's own programs, so it does not depend on the mail format. It never
// expunges mail itself, and keeps a spare copy of mail that "doveadm sync" may expunge.
// It does not talk to the boundary: the caller reports the results.
package dovecot
