// Package dovecot reads the settings of a Dovecot, and adds those that a failover needs.
//
// The additions go into files of our own, so the administrator's settings stay, and the way back is simple.
// They give users no right, and take none.
// It changes no mail, and does not talk to the boundary.
package dovecot
