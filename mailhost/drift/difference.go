package drift

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// This file diffs two inventories, "own" from this server and "other" from its
// peer. Even identically configured servers have different hostnames and
// addresses, so we first mask those with the placeholders HOST and ADDRESS.
//
// Both hosts are masked in both inventories. If each masked only its own, then
// on a host named "mail", a setting such as "mail_privileged_group = mail"
// would no longer match the peer's identical one.

// Difference is an item that differs between the two servers. Its exported
// fields contain no secrets.
type Difference struct {
	Name string `json:"name"`
	// The values on this server and the peer, for display. They're redacted, but
	// with hosts unmasked.
	Own   string `json:"local"`
	Other string `json:"peer"`
	// IsAccepted is set if an admin has chosen to ignore this difference.
	IsAccepted bool `json:"accepted"`

	id string // see differenceID
	// isLastingOnPeer is set if this difference had lasted long enough for the
	// peer's last Server.Compare to report it.
	isLastingOnPeer bool
}

// missingValue is the value of an item that a server doesn't have. It differs from
// "", which is a setting with an empty value. It can't collide with a real
// value, because those are trimmed.
const missingValue = " "

// diffInventories returns the differences between two inventories, sorted by
// name. It includes those that an admin has accepted on either server, with
// IsAccepted set. If the Dovecot versions differ, it skips Dovecot's settings
// and compares quotas in bytes. See differenceID for isOtherFirst.
func diffInventories(own, other *Inventory, isOtherFirst bool) (differences []Difference) {
	if own.Version != other.Version {
		own, other = own.versionNeutral(), other.versionNeutral()
	}

	h := newHostMasker(own, other)
	ownItems, otherItems := h.normalizedItems(own, other), h.normalizedItems(other, own)
	accepted, lastingOnPeer := makeSet(slices.Concat(own.Accepted, other.Accepted)), makeSet(other.Lasting)

	both := maps.Clone(ownItems)
	maps.Copy(both, otherItems)
	for _, name := range slices.Sorted(maps.Keys(both)) {
		ownItem, hasOwn := ownItems[name]
		otherItem, hasOther := otherItems[name]
		if !hasOwn {
			ownItem = Item{Value: missingValue, Shown: "(none)", IsDefault: true}
		}
		if !hasOther {
			otherItem = Item{Value: missingValue, Shown: "(none)", IsDefault: true}
		}

		// An item can belong to another, as a quota does to its user. If only
		// one server has the parent, we report just that.
		parent := both[name].Parent
		parentDiffers := parent != "" && isPresent(ownItems[parent]) != isPresent(otherItems[parent])
		switch {
		case ownItem.Value == otherItem.Value:
			continue
		case ownItem.IsOurs || otherItem.IsOurs:
			continue
		case ownItem.IsDefault && otherItem.IsDefault:
			continue
		case parentDiffers:
			continue
		}

		d := Difference{Name: name, id: differenceID(name, ownItem.Value, otherItem.Value, isOtherFirst)}
		d.Own, d.Other = dropCommonWords(cmp.Or(ownItem.Shown, "(empty)"), cmp.Or(otherItem.Shown, "(empty)"))
		d.IsAccepted, d.isLastingOnPeer = accepted[d.id], lastingOnPeer[d.id]
		differences = append(differences, d)
	}
	return differences
}

// differenceID returns an ID that is the same on both servers and changes
// whenever either value does. isOtherFirst must be true on exactly one of the
// servers, so that both hash the values in the same order.
func differenceID(name, own, other string, isOtherFirst bool) string {
	values := []string{own, other}
	if isOtherFirst {
		slices.Reverse(values)
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q", name, values)))
}

// isPresent reports whether an item has a value and isn't a disabled user. It's
// false for the zero Item that a failed map lookup returns.
func isPresent(item Item) bool { return item.Value != "" && item.Value != disabledValue }

// hostMasker replaces the two servers' hostnames and addresses with placeholders.
type hostMasker struct {
	// names holds the hostnames that belong to just one of the servers.
	names map[string]bool
	// These match all of those names, only the fully qualified ones, and either
	// server's IP addresses, respectively.
	anyName, fullName, anyAddress *regexp.Regexp
}

func newHostMasker(own, other *Inventory) hostMasker {
	// A name that both servers claim is the site's public name. Don't mask it,
	// because both need a certificate for it.
	names := makeSet(slices.Concat(own.HostNames, other.HostNames))
	maps.DeleteFunc(names, func(name string, _ bool) bool {
		return slices.Contains(own.HostNames, name) && slices.Contains(other.HostNames, name)
	})

	all := slices.Collect(maps.Keys(names))
	full := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !strings.Contains(name, ".") })
	addresses := slices.Concat(own.Addresses, other.Addresses)
	return hostMasker{names: names, anyName: matchWords(all), fullName: matchWords(full), anyAddress: matchWords(addresses)}
}

// matchWords returns a case-insensitive regexp that matches any of words,
// preferring the longest. If words is empty, it matches nothing.
func matchWords(words []string) *regexp.Regexp {
	// Start with a pattern that can never match, since an empty group would
	// match at every word boundary.
	patterns := []string{`\b\B`}
	for _, word := range words {
		patterns = append(patterns, regexp.QuoteMeta(word))
	}

	expression := regexp.MustCompile(`(?i)\b(` + strings.Join(patterns, "|") + `)\b`)
	expression.Longest()
	return expression
}

// normalizedItems returns in's items, masked and normalized for comparison with
// other's. It omits a name in a certificate if other's certificate covers it
// with a wildcard, or if it's one server's own hostname and clients don't
// depend on it.
func (h hostMasker) normalizedItems(in, other *Inventory) map[string]Item {
	// Clients reach either Dovecot under the same name. If the certificates
	// share none, that must be one of the hostnames.
	hasSharedName := in.sharesDovecotName(other) || other.sharesDovecotName(in)

	items := map[string]Item{}
	// Sort so that if two names are equal after masking, both servers keep the
	// same item.
	for _, name := range slices.Sorted(maps.Keys(in.Items)) {
		item := in.Items[name]
		switch item.Kind {
		case postfixItem, dovecotItem:
			name, item.Parent = h.maskName(name), h.maskName(item.Parent)
			item.Value = h.maskValue(item.Value)

		case certificateItem:
			_, hasName := other.Items[name]
			isCoveredByWildcard := other.certifies(item) && !hasName
			clientsNeedIt := item.Program == "Dovecot" && !item.IsSelfSigned && !hasSharedName
			if h.names[item.DNSName] && !clientsNeedIt || isCoveredByWildcard {
				continue
			}
		}

		item.Value = normalizeList(item.Value, item.IsUnordered)
		items[name] = item
	}
	return items
}

// certifies reports whether in has a certificate for a certificateItem's program
// and name, possibly through a wildcard.
func (in *Inventory) certifies(item Item) bool {
	_, domain, _ := strings.Cut(item.DNSName, ".")
	_, hasWildcard := in.Items[certificateItemName(item.Program, "*."+domain)]
	_, hasName := in.Items[certificateItemName(item.Program, item.DNSName)]
	return hasName || hasWildcard
}

// sharesDovecotName reports whether other certifies any of the names in the
// certificates of in's Dovecot.
func (in *Inventory) sharesDovecotName(other *Inventory) bool {
	for _, item := range in.Items {
		if item.Kind == certificateItem && item.Program == "Dovecot" && other.certifies(item) {
			return true
		}
	}
	return false
}

// maskName masks the hosts in a setting's name. Unlike maskValue, it leaves
// short hostnames alone, because on a host called "imap", it would rename
// unrelated settings.
func (h hostMasker) maskName(name string) string {
	return h.anyAddress.ReplaceAllString(h.fullName.ReplaceAllString(name, "HOST"), "ADDRESS")
}

var (
	// singleAddress matches the ways to write one masked address, such as
	// "ADDRESS/32" and "[ADDRESS]/128".
	singleAddress = regexp.MustCompile(`\[?ADDRESS]?(/32|/128)?`)
	myHostName    = regexp.MustCompile(`\$(myhostname\b|\{myhostname})`)
)

// maskValue masks the hosts in a setting's value, including references to
// Postfix's $myhostname.
func (h hostMasker) maskValue(value string) string {
	value = h.anyName.ReplaceAllString(value, "HOST")
	value = myHostName.ReplaceAllString(value, "HOST")
	value = h.anyAddress.ReplaceAllString(value, "ADDRESS")
	return singleAddress.ReplaceAllString(value, "ADDRESS")
}

// normalizeList splits value at commas and whitespace, and joins the words with
// single spaces. If isUnordered is set, it also sorts and deduplicates them,
// unless the list contains a "!" exclusion, which makes the order significant.
func normalizeList(value string, isUnordered bool) string {
	words := splitList(value)
	if isUnordered && !strings.Contains(value, "!") {
		slices.Sort(words)
		words = slices.Compact(words)
	}
	return strings.Join(words, " ")
}

// dropCommonWords shortens two lists to the part that differs, with one word of
// context on each side. If both are short, it returns them unchanged. If two
// long lists look the same, the difference must be in a redacted part, so it
// returns "(hidden)" for both.
func dropCommonWords(a, b string) (string, string) {
	const shortLength = 40
	if max(len(a), len(b)) <= shortLength {
		return a, b
	}

	x, y := strings.Fields(a), strings.Fields(b)
	if slices.Equal(x, y) {
		return redactedText, redactedText
	}

	var before, after string
	for min(len(x), len(y)) > 1 && slices.Equal(x[:2], y[:2]) {
		x, y, before = x[1:], y[1:], "… "
	}
	for min(len(x), len(y)) > 1 && slices.Equal(x[len(x)-2:], y[len(y)-2:]) {
		x, y, after = x[:len(x)-1], y[:len(y)-1], " …"
	}
	return before + strings.Join(x, " ") + after, before + strings.Join(y, " ") + after
}

func splitList(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

func makeSet(words []string) map[string]bool {
	set := map[string]bool{}
	for _, word := range words {
		set[word] = true
	}
	return set
}
