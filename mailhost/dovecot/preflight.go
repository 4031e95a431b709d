package dovecot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"mailraft/mailhost/doveadm"
)

// Some configurations work on a single Dovecot server but would lose mail in a
// failover. The checks in this file let setup reject them and explain the fix.
// There are more in users.go and sieve.go. The checks that are methods on
// configAdditions run as steps of [Setup.Plan].

// preflightErrors collects every problem that a check finds, so that the admin
// can fix them all before rerunning the command.
type preflightErrors []error

// add appends a formatted error, unless it's a duplicate.
func (l *preflightErrors) add(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	if !slices.ContainsFunc(*l, func(other error) bool { return other.Error() == err.Error() }) {
		*l = append(*l, err)
	}
}

func (l preflightErrors) join() error { return errors.Join(l...) }

// checkStorage returns an error if some personal folders couldn't be
// replicated, or if the two servers' changes to them couldn't be merged after a
// failover.
func (a *configAdditions) checkStorage() error {
	var found preflightErrors
	if a.Format == "mbox" {
		found.add("replication does not support mbox, because Dovecot cannot merge it after a failover; " +
			`set "separator = /" in the inbox namespace, stop all mail delivery, ` +
			`run "doveadm backup -u USER maildir:~/Maildir" for each user, then set the mail location to maildir:~/Maildir; ` +
			`see "Convert mbox" in docs/pair/dovecot.md`)
	}
	if homeIsMaildir.MatchString(cmp.Or(namespaceLocation(a.site, a.inboxSection), a.site.getFor("imap", "mail_location"))) {
		found.add("%w", ErrHomeIsMaildir)
	}

	for _, n := range a.otherNamespaces {
		if n.kind == personal && n.hasOwnLocation {
			found.add("%s has its own location, which would not be replicated; move its folders into %s", n.section, a.inboxSection)
		}
	}
	return found.join()
}

// CheckNestedNamespaces returns an error for a namespace that only exists inside
// a section such as "protocol imap", if it's shared or stores personal mail.
// Neither Layout nor doveadm sees it, so its mail wouldn't be replicated, and
// Expunged wouldn't be locked in it. It returns nil if the configuration can't
// be read, which CheckSetup reports.
func CheckNestedNamespaces(ctx context.Context, server doveadm.Server) error {
	l, all, err := readLayout(ctx, server)
	if err != nil {
		return nil
	}
	return l.checkNestedNamespaces(all)
}

func (l Layout) checkNestedNamespaces(all settings) error {
	var found preflightErrors
	for _, s := range all {
		depth := slices.IndexFunc(s.sections, func(section string) bool { return strings.HasPrefix(section, "namespace ") })
		if depth < 1 || slices.Contains(s.sections, "protocol doveadm") { // users can't reach doveadm's namespaces
			continue
		}
		section := strings.TrimSpace(s.sections[depth]) // see setting.path
		if section == l.inboxSection || len(all.find(section+"/*")) > 0 {
			continue // only overrides a top-level namespace
		}

		inner := all.within(s.sections[:depth])
		n := readNamespace(inner, setting{sections: []string{section}}, all.inboxLocation(l.inboxSection))
		name := section + " in " + s.sections[depth-1]
		switch {
		case inner.getGlobal(section+"/disabled") == "yes":
		case n.kind == shared:
			found.add("%s is shared, but replication can't see it there; move it to the top level of the configuration", name)
		case n.kind == personal && n.hasOwnLocation:
			found.add("%s has its own location, which would not be replicated; move its folders into %s", name, l.inboxSection)
		}
	}
	return found.join()
}

// ErrHomeIsMaildir means that RemovedFolder's directory, which is in the user's
// home, would also be one of their own folders, and so be visible and replicated.
var ErrHomeIsMaildir = errors.New("with LAYOUT=fs (mailbox_list_layout = fs), every directory in a user's home is a mail folder, " +
	"including mailraft's own; move the mail into a subdirectory, such as ~/Maildir, and change the mail location to match")

// homeIsMaildir matches the mail locations that obviously cause
// ErrHomeIsMaildir. The self-test finds the rest, since the paths can come from
// the userdb, and doveconf 2.4 doesn't reveal a Maildir's layout.
var homeIsMaildir = regexp.MustCompile(`^maildir:(~|%h|%\{home\})/?:.*LAYOUT=fs`)

// CheckPublicFolders returns an error if this server is part of a pair and has
// a public namespace, unless the admin has confirmed that it won't be
// replicated (Options.SkipsPublic). Disabled namespaces count too, since the
// userdb may enable them.
func (s *Setup) CheckPublicFolders() error {
	if !s.isPair() || s.SkipsPublic {
		return nil
	}

	// The second pattern finds namespaces inside another section, such as
	// "protocol imap".
	for _, kind := range slices.Concat(s.site.find("namespace*/type"), s.site.find("*/namespace*/type")) {
		if kind.value == "public" {
			return fmt.Errorf("public folders in namespace %s are not replicated, "+
				"so after a failover users will only see the other server's version of them", kind.sectionName())
		}
	}
	return nil
}

// checkReplicator returns an error if Dovecot 2.3's own replicator might run.
// It could sync the two copies of a mailbox while our replication service is
// removing duplicate messages from them, which would restore deleted mail. Even
// a partial configuration is rejected, because the userdb can supply
// mail_replica.
func (a *configAdditions) checkReplicator() error {
	var parts []string
	for _, protocol := range []string{"imap", "pop3", "lmtp", "lda", "doveadm"} {
		if a.site.getFor(protocol, "plugin/mail_replica") != "" {
			parts = append(parts, "mail_replica")
		}
		if a.site.loads(protocol, "replication") {
			parts = append(parts, "replication in mail_plugins")
		}
	}
	if cmp.Or(a.site.getFor("" /* protocol */, "service replicator/process_min_avail"), "0") != "0" {
		parts = append(parts, "service replicator")
	}
	// The replicator's doveadm_port would make every doveadm command do a proxy lookup.
	if cmp.Or(a.site.getFor("doveadm", "doveadm_port"), "0") != "0" {
		parts = append(parts, "doveadm_port")
	}

	if len(parts) == 0 {
		return nil
	}
	slices.Sort(parts)
	return fmt.Errorf("mailraft's replication conflicts with Dovecot's replicator, which would restore deleted mail; "+
		`on both servers, remove these settings: %s; see "Migrate from the Dovecot replicator" in docs/pair/host-setup.md`,
		strings.Join(slices.Compact(parts), ", "))
}

// checkPrefixes returns an error if "doveadm sync" would replicate the wrong
// namespace, or the same folders twice. That command syncs the namespace with
// an empty prefix or, failing that, the one whose prefix is INBOX plus a
// separator, such as "INBOX.". It has to pick the INBOX namespace.
func (a *configAdditions) checkPrefixes() error {
	var found preflightErrors
	// The last character of a prefix is the separator.
	if a.Prefix != "" && a.Prefix[:len(a.Prefix)-1] != "INBOX" {
		found.add("cannot replicate %s with prefix %s; use an empty prefix, or INBOX followed by the separator",
			a.inboxSection, a.Prefix)
	}

	for _, n := range a.otherNamespaces {
		// A personal namespace with no location of its own shows the INBOX
		// namespace's folders under another prefix, and should be declared with
		// alias_for.
		isUndeclaredAlias := n.showsInboxFolders() && !n.hasAliasFor
		switch {
		case n.prefix == "":
			found.add("%s has no prefix, so it would be replicated instead of %s; add a prefix or remove the namespace",
				n.section, a.inboxSection)
		case isUndeclaredAlias && a.Version == "2.3":
			found.add("%s exposes the same folders as %s, so they would be replicated twice; declare it as an alias: alias_for = %s",
				n.section, a.inboxSection, a.Prefix)
		}
	}
	return found.join()
}

// checkHiddenNamespaces returns an error if a cluster member could mistake
// shared mail for the user's own. Members log in over IMAP as a Dovecot master
// user to find out which messages a mailbox is missing, so the check only
// applies if the site has master users.
func (a *configAdditions) checkHiddenNamespaces() error {
	if _, hasMasterUser := a.site.findWithValue("passdb*/master", "yes"); !hasMasterUser {
		return nil
	}

	var found preflightErrors
	for _, n := range a.otherNamespaces {
		looksPersonal := n.isHidden && n.isListed // its folders appear in LIST, but NAMESPACE doesn't show who owns them
		if n.kind != personal && looksPersonal {
			found.add("%s is hidden but listed, so a master user checking for missing mail would mistake its folders for the user's "+
				"own; set hidden = no or list = no in that namespace", n.section)
		}
	}
	return found.join()
}

// CheckLMTP checks that mail can be delivered over LMTP instead of by the
// current delivery agent, with the same plugins, mail location, Sieve scripts,
// quotas and automatic creation of folders as dovecot-lda. LMTP must also accept
// addresses, if there are any. delimiters is Postfix's recipient_delimiter. The
// LMTP listener doesn't have to exist yet.
func (s *Setup) CheckLMTP(ctx context.Context, addresses []string, delimiters string) error {
	var found preflightErrors
	for _, name := range []string{"lda_mailbox_autocreate", "lda_mailbox_autosubscribe"} {
		if s.site.getFor("lda", name) == "yes" && s.site.getFor("lmtp", name) != "yes" {
			found.add(`mail will be delivered via LMTP instead of dovecot-lda; also set %s = yes in "protocol lmtp"`, name)
		}
	}

	for _, plugin := range s.site.plugins("lda") {
		if plugin != "sieve" && !s.site.loads("lmtp", plugin) { // setup loads sieve
			found.add(`mail will be delivered via LMTP instead of dovecot-lda; also add %s to mail_plugins in "protocol lmtp"`, plugin)
		}
	}

	for _, name := range s.listLDAOnlySettings() {
		found.add(`mail will be delivered via LMTP instead of dovecot-lda; copy %s from "protocol lda" to "protocol lmtp"`, name)
	}

	for _, address := range addresses {
		if err := s.CheckLMTPKeepsDomain(ctx, []string{address}); err != nil {
			found.add("%w", err)
		} else if s.isUnknownToLMTP(ctx, address) {
			dropsDomain := map[string]string{"2.3": "%Ln", "2.4": "%{user | username | lower}"}[s.Version]
			found.add("mail to %s would bounce because Dovecot's LMTP service can't find that user; "+
				"if usernames have no domain, set auth_username_format = %s", address, dropsDomain)
		}
	}

	// Dovecot's delimiters must include all of Postfix's, such as the "+" in
	// anna+lists@example.org. Trim returns "" only if they do.
	if strings.Trim(delimiters, s.Naming.Delimiters) != "" {
		found.add("mail to addresses with an extension would bounce; configure Dovecot to match Postfix: recipient_delimiter = %s",
			delimiters)
	}
	return found.join()
}

// CheckGuessedAddresses returns an error if LMTP can't find the user for one of
// addresses, which may not exist. Unlike CheckLMTP, it must not suggest dropping
// the domain: if logins differ from addresses, that would satisfy this check and
// make all real mail bounce.
func (s *Setup) CheckGuessedAddresses(ctx context.Context, addresses []string) error {
	for _, address := range addresses {
		if s.isUnknownToLMTP(ctx, address) {
			return fmt.Errorf("cannot verify that Dovecot's LMTP service finds users by address, because it doesn't know %s, "+
				`which was only a guess; try a real address with "doveadm user -x %s ADDRESS"`, address, asLMTP[s.Version])
		}
	}
	return nil
}

// deliverySetting matches the paths of the settings that decide where, or
// whether, a message is stored. Others, such as log_path, often differ
// harmlessly between dovecot-lda and LMTP.
var deliverySetting = regexp.MustCompile(`^(plugin/)?(sieve|quota|mail_(location|driver|path|home)$)`)

// listLDAOnlySettings returns the paths of the delivery settings in "protocol
// lda" that have another value for LMTP.
func (s *Setup) listLDAOnlySettings() (paths []string) {
	for _, setting := range s.site {
		path, isForLDA := strings.CutPrefix(setting.path(), "protocol lda/")
		if isForLDA && deliverySetting.MatchString(path) && s.site.getFor("lmtp", path) != setting.value {
			paths = append(paths, path)
		}
	}
	return paths
}

// ErrDomainStripped means that LMTP can't find users because it strips the
// domain from their addresses. That is Debian 13's default, which only works
// for system users.
var ErrDomainStripped = errors.New("user lookups fail because Dovecot's LMTP service strips the domain from each address; " +
	`remove auth_username_format from "protocol lmtp" (/etc/dovecot/conf.d/20-lmtp.conf on Debian 13) and reload Dovecot`)

// CheckLMTPKeepsDomain returns ErrDomainStripped if any of users exists under its
// full name, such as anna@example.org, but can't be found by LMTP, which strips
// the domain first.
func (l Layout) CheckLMTPKeepsDomain(ctx context.Context, users []string) error {
	for _, name := range users {
		losesDomain := l.Naming.DropsDomain && strings.Contains(name, "@")
		if !losesDomain || !l.isUnknownToLMTP(ctx, name) {
			continue
		}

		// Repeat the lookup without LMTP's settings. If that fails too, the
		// account is probably disabled, and the domain isn't to blame.
		if _, err := l.Server().Doveadm(ctx, "user", "-u", "--", name); err == nil {
			return ErrDomainStripped
		}
	}
	return nil
}

func (l Layout) isUnknownToLMTP(ctx context.Context, name string) bool {
	_, err := l.Server().Doveadm(ctx, "user", "-u", "-x", asLMTP[l.Version], "--", name)
	return doveadm.HasExitCode(err, doveadm.ExitUnknownUser)
}

// asLMTP maps a Dovecot version to the -x argument that makes "doveadm user"
// look up a user the way LMTP does.
var asLMTP = map[string]string{"2.3": "service=lmtp", "2.4": "protocol=lmtp"}

// CheckLowerCase returns an error if lowercasing one of the usernames would
// select a different mailbox, or none at all. Cluster members always deliver to
// the lowercase form of an address, which makes no difference if LMTP
// lowercases it anyway.
func (s *Setup) CheckLowerCase(ctx context.Context, users []string) error {
	if s.Naming.IsLowerCase {
		return nil
	}

	lookupHome := func(name string) string {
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
		if home := lookupHome(name); home != "" && home != lookupHome(lower) {
			format := map[string]string{"2.3": "%Lu", "2.4": "%{user | lower}"}[s.Version]
			return fmt.Errorf("users such as %s would not receive mail because mailraft delivers to %s; "+
				"lowercase their usernames without changing their home directories, and make logins case-insensitive, "+
				"for example with auth_username_format = %s", name, lower, format)
		}
	}
	return nil
}

// CheckDeliveredTo returns an error unless LMTP adds a Delivered-To header with
// the final recipient, as it does by default. Call it when LMTP replaces a
// Postfix transport that added this header.
func (s *Setup) CheckDeliveredTo() error {
	if value := s.site.getFor("lmtp", "lmtp_hdr_delivery_address"); value != "" && value != "final" {
		return errors.New("mail would lose the Delivered-To header that Postfix currently adds; " +
			"in Dovecot, set lmtp_hdr_delivery_address = final")
	}
	return nil
}

// CheckFilesByExtension returns an error unless LMTP stores mail in the folder
// named by the address extension. Call it when LMTP replaces "dovecot-lda -m
// ${extension}".
func (s *Setup) CheckFilesByExtension() error {
	if s.site.getFor("lmtp", "lmtp_save_to_detail_mailbox") != "yes" {
		return errors.New("mail to an address with an extension would go to INBOX instead of the folder with that name; " +
			"in Dovecot, set lmtp_save_to_detail_mailbox = yes")
	}
	return nil
}
