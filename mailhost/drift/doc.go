// Package drift detects configuration drift: the differences between the two servers of a pair, which would otherwise show
// only in a failover.
//
// Each server takes an inventory: the settings of Postfix and Dovecot, the users with their quotas, and the names in the
// certificates. The servers exchange their inventories over their own link, so no member sees one.
// Configuration files such as maps and DKIM keys are compared separately, and can be copied on request. SQL and LDAP data is not read.
//
// Equal settings need not have equal effects, above all between versions of Dovecot. So the package also asks for the quotas that
// Dovecot enforces, and lets an administrator try one real account on both servers.
package drift
