package postfix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/program"
	"mailraft/internal/system"
)

// Once Postfix is connected, Dovecot's LMTP server picks the mailbox, from the
// recipient's address alone. Some delivery agents have their own ways of
// picking one, such as a catch-all, and that mail would bounce or go to someone
// else. This file finds such settings, so that setup can stop.

// aliasAdvice names the replacement for all of them. Aliases are expanded
// before Postfix chooses a transport, so they keep working.
const aliasAdvice = `see "Move catch-alls to virtual_alias_maps" in docs/pair/installers.md`

// checkLocalOverrides rejects the settings of local(8) that stop working when
// we set mailbox_transport, which takes precedence over them.
func (s *detector) checkLocalOverrides(ctx context.Context) {
	for _, name := range []string{"luser_relay", "mailbox_command_maps", "fallback_transport", "fallback_transport_maps"} {
		// Users that Postfix doesn't know still reach Dovecot, so a fallback
		// to Dovecot isn't lost. An earlier run may have redirected it.
		isOurs := strings.HasPrefix(s.all[name], Transport(nil))
		isPreserved := name == "fallback_transport" && (isOurs || s.reachesDovecot(ctx, s.all[name]))
		if s.all[name] != "" && !isPreserved {
			s.reject("%s would be ignored, because mailraft has to set mailbox_transport; replace it with aliases; %s", name, aliasAdvice)
		}
	}
}

var (
	// fixedUser captures the argument of dovecot-lda's -d option, unless its
	// local part contains a variable such as ${recipient}.
	fixedUser = regexp.MustCompile(`\s-d\s*([^$\s]+)(@|\s|$)`)
	// fixedDomain captures it if only the local part does.
	fixedDomain = regexp.MustCompile(`\s-d\s*(\S*\$\S*@[^$\s]+)(\s|$)`)
	// folderOption captures the argument of the -m option.
	folderOption = regexp.MustCompile(`\s-m\s*(\S+)`)
	// unquote turns "$EXTENSION" and ${extension} into plain variables.
	unquote = strings.NewReplacer(`"`, "", "{", "", "}", "", "(", "", ")", "")
)

// inspectLDAOptions rejects a dovecot-lda command line that picks a user or a
// folder in a way that LMTP can't.
func (s *detector) inspectLDAOptions(command string) {
	if match := fixedUser.FindStringSubmatch(command); match != nil {
		s.reject("dovecot-lda is run with -d %s, but mailraft delivers to each recipient's own mailbox; use an alias instead; %s",
			match[1], aliasAdvice)
	}
	if match := fixedDomain.FindStringSubmatch(command); match != nil {
		s.reject("dovecot-lda is run with -d %s, but mailraft would keep each recipient's own domain; "+
			"add aliases for any other domains, then pass the recipient's own domain to -d; %s", match[1], aliasAdvice)
	}

	match := folderOption.FindStringSubmatch(command)
	if match == nil {
		return
	}
	switch strings.ToLower(unquote.Replace(match[1])) {
	case "inbox":
	case "$extension":
		s.FilesByExtension = s.FilesByExtension || s.Delimiters != ""
	default:
		s.reject("dovecot-lda is run with -m %s, but mailraft would deliver that mail to INBOX; "+
			"choose the folder in a Sieve script instead, and remove the option", match[1])
	}
}

// CheckVirtualMailboxes returns an error if a route uses virtual(8), and
// virtual_mailbox_maps has a catch-all or another address that isn't one of
// Dovecot's users, or has namesakes. users must be complete. unverified names
// the tables that can't be listed, such as SQL tables, in which we only looked
// for catch-alls.
func (r Routes) CheckVirtualMailboxes(ctx context.Context, users []string) (unverified []string, err error) {
	if !r.usesVirtual {
		return nil, nil
	}
	all, err := readPostconf(ctx, "-x")
	if err != nil {
		return nil, err
	}

	var catchAlls, keys []string
	mailboxes := map[string]string{} // by key; the first table that has a key wins
	domains := all.listDomains(ctx, users)
	for _, domain := range domains {
		catchAlls = append(catchAlls, "@"+domain)
	}
	for _, table := range splitTables(all["virtual_mailbox_maps"]) {
		rows, isListed := listTable(ctx, table)
		if !isListed {
			rows, unverified = queryTable(ctx, table, catchAlls), append(unverified, table)
		}
		for _, row := range rows {
			key := strings.ToLower(row.key)
			keys, mailboxes[key] = append(keys, key), cmp.Or(mailboxes[key], row.value)
		}
	}

	isUser, isLocalPart := map[string]bool{}, map[string]bool{}
	for _, name := range users {
		local, _, _ := strings.Cut(strings.ToLower(name), "@")
		isUser[strings.ToLower(name)], isLocalPart[local] = true, true
	}
	keys = slices.DeleteFunc(keys, func(key string) bool {
		if local, _, isAddress := strings.Cut(key, "@"); isAddress {
			return isUser[key] || isUser[local]
		}

		// virtual(8) looks up a bare local part for $myorigin and
		// $mydestination. The table may also double as virtual_mailbox_domains,
		// in which case all of its keys are in domains.
		_, isListed := slices.BinarySearch(domains, key)
		isDomain := key == "localhost" || isListed && strings.Contains(key, ".")
		return isDomain || isLocalPart[key]
	})
	if len(keys) == 0 {
		return unverified, checkNamesakes(mailboxes, isUser)
	}

	const maxShown = 10
	slices.Sort(keys)
	return unverified, fmt.Errorf("mail would bounce for %d entries of virtual_mailbox_maps that aren't Dovecot users, such as %s; "+
		"replace them with aliases; %s", len(keys), strings.Join(keys[:min(len(keys), maxShown)], ", "), aliasAdvice)
}

// checkNamesakes returns an error if two addresses have separate mailboxes, but
// would both resolve to the same user once Dovecot has dropped their domains.
func checkNamesakes(mailboxes map[string]string, isUser map[string]bool) (err error) {
	firstKey := map[string]string{} // by user
	for _, key := range slices.Sorted(maps.Keys(mailboxes)) {
		user, _, _ := strings.Cut(key, "@")
		if isUser[key] {
			user = key
		}

		firstKey[user] = cmp.Or(firstKey[user], key)
		if first := firstKey[user]; isUser[user] && mailboxes[first] != mailboxes[key] {
			err = errors.Join(err, fmt.Errorf("%s and %s have separate mailboxes in virtual_mailbox_maps, but Dovecot would deliver "+
				"both to user %s; replace the other person's entry with an alias to their own username; %s", first, key, user, aliasAdvice))
		}
	}
	return err
}

// listDomains returns the domains that may have mailboxes here, in lowercase
// and sorted. It can't include those that only appear in an SQL or LDAP table.
func (all Settings) listDomains(ctx context.Context, users []string) []string {
	domains := []string{all["mydomain"]}
	for _, name := range users {
		_, domain, _ := strings.Cut(name, "@")
		domains = append(domains, domain)
	}

	domains = append(domains, expandDomains(ctx, all["mydestination"]+" "+all["virtual_mailbox_domains"])...)
	return slices.Compact(slices.Sorted(strings.FieldsSeq(strings.ToLower(strings.Join(domains, " ")))))
}

// expandDomains returns the domains in a list such as mydestination, including
// those in its files and listable tables.
func expandDomains(ctx context.Context, list string) (domains []string) {
	for _, item := range splitTables(list) {
		switch {
		case strings.HasPrefix(item, "/"):
			text, _ := system.ReadFile(item) // Postfix defers mail if it can't read the file
			domains = append(domains, splitList(commentLine.ReplaceAllString(string(text), ""))...)
		case strings.Contains(item, ":"):
			rows, _ := listTable(ctx, item)
			for _, row := range rows {
				domains = append(domains, row.key[strings.LastIndex(row.key, "@")+1:])
			}
		default:
			domains = append(domains, item)
		}
	}
	return domains
}

var commentLine = regexp.MustCompile(`(?m)^\s*#.*`)

// listableTable matches the table types that "postmap -s" supports. Any other
// type would make it log a fatal error.
var listableTable = regexp.MustCompile(`^(?:proxy:)?((?:hash|btree|lmdb|texthash|inline):.*)`)

// listTable returns all of a table's rows, or false if it can't be listed.
func listTable(ctx context.Context, table string) ([]row, bool) {
	match := listableTable.FindStringSubmatch(table)
	if match == nil {
		return nil, false
	}
	out, err := program.Run(ctx, "" /* input */, "postmap", "-s", match[1])
	return parseRows(out), err == nil
}
