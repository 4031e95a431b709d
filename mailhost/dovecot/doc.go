// Package dovecot reads the configuration of a Dovecot 2.3 or 2.4 server and
// adds the settings that mailraft needs for failover.
//
// Our settings live in a separate directory, which a single include line at the
// end of dovecot.conf pulls in. This preserves the site's settings (those
// written by the admin or another installer) and makes uninstalling easy. Users
// neither gain nor lose any rights. The package doesn't modify mail or talk to
// the cluster.
//
// Start with [Setup] in setup.go. [Setup.Plan] runs the preflight checks and
// renders the templates in the files directory. The resulting [Plan] can be
// shown to the admin, applied and rolled back. [CheckSetup] later verifies that
// the settings are still in effect, and [Layout] describes the server's
// mailboxes for other packages.
//
// These terms appear throughout. A pair is two Dovecot servers whose mailboxes
// our replication service keeps in sync. Members are the mailraft processes
// that queue mail and deliver it to Dovecot over LMTP. The hook is
// mailraft-hook, the program that Dovecot runs during logins and deliveries
// (see package hook). Expunged is the folder in which Dovecot's lazy_expunge
// plugin temporarily retains deleted mail.
package dovecot
