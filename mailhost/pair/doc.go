// Package pair keeps the passive one of two Dovecot servers equal to the active one, and reports how far it is complete.
// It tells lost mail from deleted mail, so that damage does not spread, and puts away the second delivery of a message.
//
// It reads and changes mail only through Dovecot's own programs, so it does not depend on the mail format.
package pair
