package addressfile

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// This file decides whether a CSV row is safe to import. Every product has its
// own columns for aliases, forwarding and allowed senders, and we can't
// recognize them all. Silently ignoring one could misroute mail or open a
// restricted group to anyone, so we apply these rules:
//
//   - An unknown column that contains an address produces a warning. If the
//     column's name suggests that it affects routing, the row is unsupported.
//   - A column for a forwarding destination makes the row unsupported even if
//     its value isn't an address. Exchange writes "example.org/Users/Bob Berg".
//   - A group with sender restrictions is unsupported. mailraft expands groups
//     itself, so no other server would get to check the sender.
//   - A list, alias or contact is never imported as a mailbox.

// These patterns classify unrecognized columns by their lowercase names, except
// for nonMailboxClass and noForwarding.
var (
	// routingColumn matches columns that may affect where mail goes, such as
	// ForwardingSmtpAddress or targetAddress.
	routingColumn = regexp.MustCompile(`forward|target|external|rout|drop|redirect|member|alias|recipient|deliver`)
	// forwardColumn matches the routing columns that name a forwarding
	// destination, but not options such as DeliverToMailboxAndForward.
	forwardColumn = regexp.MustCompile(`^forward(s|ing)?$|(forward|external|target).*address(es)?$|forward.?to$`)
	// noForwarding matches the placeholders for an empty forwardColumn.
	noForwarding = regexp.MustCompile(`(?i)^(false|no|none|null|n/a|0|-)$`)
	// loginColumn matches login names, such as userPrincipalName. They look
	// like addresses, but are safe to ignore without a warning.
	loginColumn = regexp.MustCompile(`principal|liveid`)
	// nonMailboxClass matches recipient types (record.class) that aren't
	// mailboxes, such as MailContact.
	nonMailboxClass = regexp.MustCompile(`group|list|alias|contact|mailuser`)
	// restrictionColumn matches columns that limit who can send to a group,
	// such as Exchange's RequireSenderAuthenticationEnabled or Active
	// Directory's authOrig.
	restrictionColumn = regexp.MustCompile(`require.*auth|authorig|submitperms|rejectperms|acceptmessagesonly|rejectmessagesfrom|` +
		`moderation|allowed(sender|broadcaster|domain)|accesspolicy|zimbraace`)
)

// record is a parsed CSV row.
type record struct {
	addresses []string            // main address first
	targets   []string            // group members or forwarding addresses; empty for a mailbox
	class     string              // recipient type in the source system
	others    map[string][]string // values of unrecognized columns, by lowercase name
}

// checkRecord applies the rules at the top of this file and reports whether x
// can be imported. It records any warnings and unsupported features.
func (r *reader) checkRecord(x record) bool {
	if len(x.addresses) == 0 {
		return false
	}

	name := strings.Join(x.addresses, ", ")
	for _, field := range slices.Sorted(maps.Keys(x.others)) {
		for _, value := range x.others[field] {
			address := trimProxy(value)
			a, err := mail.ParseAddress(address)
			isOtherAddress := err == nil && a.Domain != "" && !containsFold(x.addresses, address)
			isSet := value != "" && !strings.EqualFold(value, "false")
			switch {
			case len(x.targets) > 0 && isSet && restrictionColumn.MatchString(field):
				r.unsupported("%s restricts senders (%s), which is not supported", name, field)
				return false
			case isOtherAddress && routingColumn.MatchString(field):
				r.unsupported("%s has %s in unrecognized field %s", name, address, field)
				return false
			case forwardColumn.MatchString(field) && !noForwarding.MatchString(value) && !strings.EqualFold(address, x.addresses[0]):
				r.unsupported("%s has forwarding in unrecognized field %s", name, field)
				return false
			case isOtherAddress && !loginColumn.MatchString(field):
				r.warn("%s in %s is ignored", address, field)
			}
		}
	}

	if len(x.targets) == 0 && nonMailboxClass.MatchString(strings.ToLower(x.class)) {
		r.unsupported("%s is not a mailbox and has no members with an email address", name)
		return false
	}

	return true
}

// addForwarding adds a record that has targets. Its other addresses forward to
// its main address.
func (r *reader) addForwarding(x record) {
	r.addTargets(x.addresses[0], x.targets)
	for _, alias := range x.addresses[1:] {
		if !containsFold(x.targets, alias) { // avoid a forwarding loop
			r.addTargets(alias, x.addresses[:1])
		}
	}
}

// parseAddresses parses texts, dropping duplicates and non-SMTP addresses such
// as X400:…. The result is never nil.
func (r *reader) parseAddresses(texts []string) []string {
	list, isKnown := []string{}, map[string]bool{}
	for _, text := range texts {
		if text = trimProxy(text); text == "" {
			continue
		}
		if a, ok := r.parseAddress(text); ok && !isKnown[strings.ToLower(a)] {
			isKnown[strings.ToLower(a)] = true
			list = append(list, a)
		}
	}
	return list
}

// trimProxy strips the prefix from a proxyAddresses value such as
// smtp:anna@example.org. It returns "" for non-SMTP addresses such as X400:….
func trimProxy(s string) string {
	// A colon that follows a quote is part of the address, as in "a:b"@example.org.
	if kind, address, ok := strings.Cut(s, ":"); ok && !strings.Contains(kind, `"`) {
		if !strings.EqualFold(kind, "smtp") {
			return ""
		}
		return address
	}
	return s
}

func containsFold(list []string, text string) bool {
	return slices.ContainsFunc(list, func(other string) bool { return strings.EqualFold(other, text) })
}
