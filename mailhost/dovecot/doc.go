// Package dovecot reads the configuration of a Dovecot 2.3 or 2.4 server and
// adds the settings that mailraft needs for failover.
//
// Our settings live in a separate directory, which a single include line at the
// end of dovecot.conf pulls in. This preserves the site's settings (those
// written by the admin or another installer) and makes uninstalling easy. Users
// neither gain nor lose any rights. The package doesn't modify mail or talk to
// the cluster.
//
// Start with [Setup] in setup.go. [Setup.Plan] returns a [Plan] that can be
// shown to the admin, applied and rolled back. [CheckSetup] later verifies that
// the settings are still in effect, and [Layout] describes the server's
// mailboxes for other packages.
//
// Most files implement steps of [Setup.Plan] as methods on configAdditions. A
// step checks the site's settings and fills in exported fields, which the
// templates in the files directory then render. configAdditions embeds
// sieveAdditions, lockAdditions, pluginAdditions and Setup, which in turn
// embeds Layout and the admin's saved [Options], so a field may be declared in
// any of them.
//
// Settings come from doveconf, and Setup holds three sets of them:
//
//   - site is the configuration without our files. Most steps read this one.
//   - siteServices is the site's service sections, including the defaults that
//     Dovecot 2.4 otherwise omits.
//   - current is what's in effect now, including our files from an earlier
//     setup.
//
// A setting is addressed by its sections, outermost first, and its name, joined
// with slashes: "service lmtp/inet_listener*/port". Lookups such as getFor take
// a protocol first, such as "imap", and prefer a value in that protocol's
// section to the global one. Pass "" for just the global value.
//
// These terms appear throughout:
//
//   - A pair is two Dovecot servers whose mailboxes our replication service
//     keeps in sync.
//   - Members are the mailraft processes that queue mail and deliver it to
//     Dovecot over LMTP.
//   - The hook is mailraft-hook, the program that Dovecot runs during logins
//     and deliveries (see package hook).
//   - Expunged is the folder in which Dovecot's lazy_expunge plugin temporarily
//     retains the mail that users delete. In a pair, mail that doveadm deletes
//     goes to [RemovedFolder] instead.
//   - The lock is the set of ACL rules that keeps users out of Expunged.
//
// Host files and programs are generally accessed through package system, so
// that tests can substitute a fake root directory.
package dovecot
