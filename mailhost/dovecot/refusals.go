package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
)

// Some settings that work on a single Dovecot would cost mail in a failover. This file finds them, so that the setup can
// refuse with the remedy. users.go and sieve.go have further checks.

// preflightErrors gathers all that a check finds, so that the administrator need not repeat the command for each.
type preflightErrors []error

// add adds a failure, unless another setting has caused the same one.
func (l *preflightErrors) add(format string, args ...any) {
	failure := fmt.Errorf(format, args...)
	if !slices.ContainsFunc(*l, func(other error) bool { return other.Error() == failure.Error() }) {
		*l = append(*l, failure)
	}
}

func (l preflightErrors) join() error { return errors.Join(l...) }

// checkStorage returns an error if a pair cannot copy and merge all personal folders.
func (a *additions) checkStorage() error {
	var found preflightErrors
	if a.Format == "mbox" {
		found.add("replication does not support mbox, because Dovecot cannot merge it after a failover; " +
			`set "separator = /" in the inbox namespace, stop all mail delivery, ` +
			`run "doveadm backup -u USER maildir:~/Maildir" for each user, then set the mail location to maildir:~/Maildir; ` +
			`see "Convert mbox" in docs/standalone/dovecot.md`)
	}

	for _, n := range a.namespaces {
		if n.kind == personal && n.hasOwnLocation {
			found.add("%s has its own location, which would not be replicated; move its folders into %s", n.section, a.inbox)
		}
	}
	return found.join()
}

// CheckPublicFolders returns an error if a server of a pair has a public namespace, unless the administrator has consented.
// A disabled namespace counts too, because the user database may enable it.
func (s *Setup) CheckPublicFolders() error {
	if !s.isPair() || s.SkipsPublic {
		return nil
	}

	for _, kind := range slices.Concat(s.own.find("namespace*/type"), s.own.find("*/namespace*/type")) {
		if kind.value == "public" {
			return fmt.Errorf("public folders in namespace %s are not replicated, "+
				"so after a failover users will only see the other server's version of them", kind.nameSection())
		}
	}
	return nil
}

// checkReplicator returns an error if the replicator of Dovecot 2.3 may run. It would merge two mailboxes while the service
// removes their duplicates, and so undo the user's deletions. The user database can name the replica, so each part counts.
func (a *additions) checkReplicator() error {
	var parts []string
	for _, protocol := range []string{"imap", "pop3", "lmtp", "lda", "doveadm"} {
		if a.own.get(protocol, "plugin/mail_replica") != "" {
			parts = append(parts, "mail_replica")
		}
		if a.own.lists(protocol, "mail_plugins", "replication") {
			parts = append(parts, "replication in mail_plugins")
		}
	}
	if cmp.Or(a.own.get("", "service replicator/process_min_avail"), "0") != "0" {
		parts = append(parts, "service replicator")
	}
	if cmp.Or(a.own.get("doveadm", "doveadm_port"), "0") != "0" { // each command of doveadm would ask for a proxy
		parts = append(parts, "doveadm_port")
	}

	if len(parts) == 0 {
		return nil
	}
	slices.Sort(parts)
	return fmt.Errorf("mailraft's replication conflicts with Dovecot's replicator, which would restore deleted mail; "+
		`on both servers, remove these settings: %s; see "Migrate from the Dovecot replicator" in docs/install/behind-postfix.md`,
		strings.Join(slices.Compact(parts), ", "))
}

// checkPrefixes returns an error if "doveadm sync" would mistake the namespaces. It copies the one with the empty prefix, or else
// the one with the prefix INBOX.
func (a *additions) checkPrefixes() error {
	var found preflightErrors
	if a.Prefix != "" && a.Prefix[:len(a.Prefix)-1] != "INBOX" {
		found.add("cannot replicate %s with prefix %s; use an empty prefix, or INBOX followed by the separator",
			a.inbox, a.Prefix)
	}

	// a.namespaces lacks the namespace with INBOX, so each of these is a further one.
	for _, n := range a.namespaces {
		isUndeclaredAlias := n.showsOwnFolders() && !n.isAlias
		switch {
		case n.prefix == "":
			found.add("%s has no prefix, so it would be replicated instead of %s; add a prefix or remove the namespace", n.section, a.inbox)
		case isUndeclaredAlias && a.Version == "2.3":
			found.add("%s exposes the same folders as %s, so they would be replicated twice; declare it as an alias: alias_for = %s",
				n.section, a.inbox, a.Prefix)
		}
	}
	return found.join()
}

// checkHiddenNamespaces returns an error if a member that asks by IMAP would take shared mail for the user's own.
func (a *additions) checkHiddenNamespaces() error {
	if _, hasMasterUser := a.own.findWith("passdb*/master", "yes"); !hasMasterUser {
		return nil
	}

	var found preflightErrors
	for _, n := range a.namespaces {
		looksPersonal := n.isHidden && n.isListed // LIST shows its folders, but NAMESPACE does not show their owner
		if n.kind != personal && looksPersonal {
			found.add("%s is hidden but listed, so a master user checking for missing mail would mistake its folders for the user's "+
				"own; set hidden = no or list = no in that namespace", n.section)
		}
	}
	return found.join()
}

// CheckLMTP returns all that would go wrong if LMTP got the mail for these addresses, which another agent stores at present.
// Postfix accepts each of the delimiters before a detail. The check needs no listener.
func (s *Setup) CheckLMTP(ctx context.Context, addresses []string, delimiters string) error {
	if len(addresses) == 0 {
		return nil
	}

	var found preflightErrors
	for _, name := range []string{"lda_mailbox_autocreate", "lda_mailbox_autosubscribe"} {
		if s.own.get("lda", name) == "yes" && s.own.get("lmtp", name) != "yes" {
			found.add(`mail will be delivered via LMTP instead of dovecot-lda; also set %s = yes in "protocol lmtp"`, name)
		}
	}

	for _, address := range addresses {
		if err := s.CheckDomainKept(ctx, []string{address}); err != nil {
			found.add("%w", err)
		} else if s.isUnknownToLMTP(ctx, address) {
			dropsDomain := map[string]string{"2.3": "%Ln", "2.4": "%{user | username | lower}"}[s.Version]
			found.add("mail to %s would bounce because Dovecot's LMTP service can't find that user; "+
				"for system users, set auth_username_format = %s", address, dropsDomain)
		}
	}

	// Dovecot must know each delimiter of Postfix, such as the "+" in anna+lists@example.org. Trim leaves something if it does not.
	if strings.Trim(delimiters, s.Naming.Delimiters) != "" {
		found.add("mail to addresses with an extension would bounce; configure Dovecot to match Postfix: recipient_delimiter = %s",
			delimiters)
	}
	return found.join()
}

// ErrDomainCut names a default of Debian 13 that suits only system users.
var ErrDomainCut = errors.New("user lookups fail because Dovecot's LMTP service strips the domain from each address; " +
	`remove auth_username_format from "protocol lmtp" (/etc/dovecot/conf.d/20-lmtp.conf on Debian 13) and reload Dovecot`)

// CheckDomainKept returns ErrDomainCut if LMTP cuts the domain off the address of one of these users, and then finds no user.
func (l Layout) CheckDomainKept(ctx context.Context, users []string) error {
	for _, name := range users {
		losesDomain := l.Naming.DropsDomain && strings.Contains(name, "@")
		if !losesDomain || !l.isUnknownToLMTP(ctx, name) {
			continue
		}

		if _, err := l.Server().Doveadm(ctx, "user", "-u", "--", name); err == nil { // otherwise the account is disabled
			return ErrDomainCut
		}
	}
	return nil
}

func (l Layout) isUnknownToLMTP(ctx context.Context, name string) bool {
	_, err := l.Server().Doveadm(ctx, "user", "-u", "-x", asLMTP[l.Version], "--", name)
	return doveadm.HasExitCode(err, doveadm.ExitUnknownUser)
}

// asLMTP lets "doveadm user" look up a user as a delivery does, by version.
var asLMTP = map[string]string{"2.3": "service=lmtp", "2.4": "protocol=lmtp"}

// CheckLowerCase returns an error if the name of a user leads to no mailbox or to another one when it is in lower case.
// The members deliver to that form of an address.
func (s *Setup) CheckLowerCase(ctx context.Context, users []string) error {
	if s.Naming.IsLowerCase {
		return nil
	}

	findHome := func(name string) string {
		home, err := s.Server().Doveadm(ctx, "user", "-f", "home", "-x", asLMTP[s.Version], "--", name)
		if err != nil {
			return ""
		}
		return string(home)
	}
	for _, name := range users {
		lower := strings.ToLower(name)
		if lower == name {
			continue
		}
		if home := findHome(name); home != "" && home != findHome(lower) {
			format := map[string]string{"2.3": "%Lu", "2.4": "%{user | lower}"}[s.Version]
			return fmt.Errorf("users such as %s would not receive mail because mailraft delivers to %s; "+
				"lowercase their usernames without changing their home directories, and make logins case-insensitive, "+
				"for example with auth_username_format = %s", name, lower, format)
		}
	}
	return nil
}

// CheckDeliveredTo returns an error unless LMTP adds Delivered-To with the address of the mailbox, as Postfix does at present.
func (s *Setup) CheckDeliveredTo() error {
	if value := s.own.get("lmtp", "lmtp_hdr_delivery_address"); value != "" && value != "final" {
		return errors.New("mail would lose the Delivered-To header that Postfix currently adds; " +
			"in Dovecot, set lmtp_hdr_delivery_address = final")
	}
	return nil
}
