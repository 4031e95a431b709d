package addressfile

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/mail"
)

// Every product has its own columns for aliases, forwarding and allowed senders, and no reader knows
// them all. An import that ignored such a field would send mail to the wrong place, or open a group to strangers.
// So the rows of CSV follow these rules:
//
//  1. An unknown field with an address is named in a warning. If its name suggests that it directs mail, the entry
//     is not understood, and is refused.
//  2. A group with a restriction is refused. mailraft expands groups itself, so no other server could check the sender.
//  3. A list, an alias or a contact never becomes a mailbox.

// These patterns match names in lower case.
var (
	directsMail = regexp.MustCompile(`forward|target|external|rout|drop|redirect|member|alias|recipient|deliver`)
	isLoginName = regexp.MustCompile(`principal|liveid`)
	noMailbox   = regexp.MustCompile(`group|list|alias|contact`) // classes of entries
	restriction = regexp.MustCompile(`require.*auth|authorig|submitperms|rejectperms|acceptmessagesonly|rejectmessagesfrom|` +
		`moderation|allowed(sender|broadcaster|domain)|accesspolicy|zimbraace`)
)

// record is a row of CSV.
type record struct {
	addresses []string            // the object has these addresses, the main one first
	targets   []string            // where its mail goes; empty for a mailbox
	class     string              // kind of object in the other system
	others    map[string][]string // values of the fields that the reader does not know, by name in lower case
}

// isUnderstood applies the three rules to a record, and notes the warnings and refusals. It returns true if the record
// can be imported.
func (r *reader) isUnderstood(x record) bool {
	name := strings.Join(x.addresses, ", ")
	for _, field := range slices.Sorted(maps.Keys(x.others)) {
		for _, value := range x.others[field] {
			address := trimProxy(value)
			a, err := mail.ParseAddress(address)
			isOtherAddress := err == nil && a.Domain != "" && !containsFold(x.addresses, address)
			isSet := value != "" && !strings.EqualFold(value, "false")
			switch {
			case len(x.targets) > 0 && isSet && restriction.MatchString(field):
				r.refuse("%s restricts senders (%s), which is not supported", name, field)
				return false
			case isOtherAddress && directsMail.MatchString(field):
				r.refuse("%s has %s in unrecognized field %s", name, address, field)
				return false
			case isOtherAddress && !isLoginName.MatchString(field):
				r.warn("%s in %s is ignored", address, field)
			}
		}
	}

	if len(x.targets) == 0 && noMailbox.MatchString(strings.ToLower(x.class)) {
		r.refuse("%s is not a mailbox and has no members with an email address", name)
		return false
	}

	return len(x.addresses) > 0
}

// addForwarding adds a record with targets. Its further addresses lead to the main one.
func (r *reader) addForwarding(x record) {
	r.addTargets(x.addresses[0], x.targets)
	for _, alias := range x.addresses[1:] {
		if !containsFold(x.targets, alias) { // otherwise mail would go round in a circle
			r.addTargets(alias, x.addresses[:1])
		}
	}
}

// parseAddresses returns the different addresses among the texts, without those of other systems, such as X400:….
// The result is never nil.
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

// trimProxy returns the address in a value of proxyAddresses, such as smtp:anna@example.org. It
// returns "" for addresses of other systems, such as X400:….
func trimProxy(s string) string {
	if kind, address, ok := strings.Cut(s, ":"); ok {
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
