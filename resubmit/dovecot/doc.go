// Package dovecot is the part of mailraft that runs on a Dovecot server. It provides the settings that a
// failover needs, keeps the passive server of a pair equal to the active one, and puts away the second
// delivery of a message.
//
// It reads and changes mail only through Dovecot's own programs, so it does not depend on the mail format.
// It does not talk to the boundary itself: the caller provides the roles of the servers, and passes on the reports.
package dovecot
