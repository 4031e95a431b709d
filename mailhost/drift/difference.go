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

// Two equal servers still differ in their names and addresses. So each mention of either host becomes the same placeholder in
// both inventories. Texts that were equal before are then still equal, even if a host is called "mail".

// Difference is an item that the two servers do not have alike. Its exported fields have no secrets.
type Difference struct {
	Name       string
	Own, Other string // the values on this server and on the other one, for people
	IsAccepted bool

	id           string // changes with either value, and is the same on both servers
	countsOnPeer bool
}

// missing is the value of an item that a server lacks. It differs from all other values, because these have no outer spaces.
const missing = " "

// findDifferences compares two inventories.
func findDifferences(own, other *Inventory, isOtherFirst bool) (differences []Difference) {
	if own.Version != other.Version {
		own, other = own.keepComparable(), other.keepComparable()
	}

	h := newHosts(own, other)
	ownItems, otherItems := h.listItems(own, other), h.listItems(other, own)
	accepted, lasting := makeSet(slices.Concat(own.Accepted, other.Accepted)), makeSet(other.Lasting)

	both := maps.Clone(ownItems)
	maps.Copy(both, otherItems)
	for _, name := range slices.Sorted(maps.Keys(both)) {
		a, hasOwn := ownItems[name]
		b, hasOther := otherItems[name]
		if !hasOwn {
			a = Item{Value: missing, Shown: "(none)", IsDefault: true}
		}
		if !hasOther {
			b = Item{Value: missing, Shown: "(none)", IsDefault: true}
		}

		parent := both[name].Parent
		parentDiffers := parent != "" && isPresent(ownItems[parent]) != isPresent(otherItems[parent])
		switch {
		case a.Value == b.Value:
			continue
		case a.IsOurs || b.IsOurs: // mailraft sets it for each server
			continue
		case a.IsDefault && b.IsDefault: // the administrator has set it on neither server
			continue
		case parentDiffers: // only the parent is reported
			continue
		}

		d := Difference{Name: name, id: differenceID(name, a.Value, b.Value, isOtherFirst)}
		d.Own, d.Other = dropCommonWords(cmp.Or(a.Shown, "(empty)"), cmp.Or(b.Shown, "(empty)"))
		d.IsAccepted, d.countsOnPeer = accepted[d.id], lasting[d.id]
		differences = append(differences, d)
	}
	return differences
}

// differenceID returns an ID that is the same on both servers, and changes with either value.
func differenceID(name, own, other string, isOtherFirst bool) string {
	values := []string{own, other}
	if isOtherFirst {
		slices.Reverse(values)
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q %q", name, values)))
}

// isPresent reports whether a server has an item that others belong to.
func isPresent(parent Item) bool { return parent.Value != "" && parent.Value != disabled }

// hosts finds the mentions of the two servers.
type hosts struct {
	names                         map[string]bool
	anyName, fullName, anyAddress *regexp.Regexp
}

func newHosts(own, other *Inventory) hosts {
	// A name that both servers claim is that of the site, and both need a certificate for it.
	names := makeSet(slices.Concat(own.HostNames, other.HostNames))
	maps.DeleteFunc(names, func(name string, _ bool) bool {
		return slices.Contains(own.HostNames, name) && slices.Contains(other.HostNames, name)
	})

	all := slices.Collect(maps.Keys(names))
	full := slices.DeleteFunc(slices.Clone(all), func(name string) bool { return !strings.Contains(name, ".") })
	addresses := slices.Concat(own.Addresses, other.Addresses)
	return hosts{names: names, anyName: matchWords(all), fullName: matchWords(full), anyAddress: matchWords(addresses)}
}

// matchWords returns an expression that matches the longest of some words. Without words, it matches nothing.
func matchWords(words []string) *regexp.Regexp {
	patterns := []string{`\b\B`}
	for _, word := range words {
		patterns = append(patterns, regexp.QuoteMeta(word))
	}

	expression := regexp.MustCompile(`(?i)\b(` + strings.Join(patterns, "|") + `)\b`)
	expression.Longest()
	return expression
}

// listItems returns the items of an inventory in the form in which they are compared with those of another.
func (h hosts) listItems(in, other *Inventory) map[string]Item {
	items := map[string]Item{}
	for _, name := range slices.Sorted(maps.Keys(in.Items)) { // two names can become one, and both servers must keep the same item
		item := in.Items[name]
		switch item.Kind {
		case postfixItem, dovecotItem:
			name, item.Parent = h.maskName(name), h.maskName(item.Parent)
			item.Value = h.maskValue(item.Value)

		case certificateItem:
			_, domain, _ := strings.Cut(item.DNSName, ".")
			_, hasWildcard := other.Items[nameCertificate(item.Program, "*."+domain)]
			_, hasName := other.Items[name]
			isCoveredByWildcard := hasWildcard && !hasName
			if h.names[item.DNSName] || isCoveredByWildcard {
				continue
			}
		}

		item.Value = normalizeList(item.Value, item.IsUnordered)
		items[name] = item
	}
	return items
}

// maskName replaces the hosts in the name of a setting. It leaves short names, because a host can be called "imap".
func (h hosts) maskName(name string) string {
	return h.anyAddress.ReplaceAllString(h.fullName.ReplaceAllString(name, "HOST"), "ADDRESS")
}

var (
	singleAddress = regexp.MustCompile(`\[?ADDRESS]?(/32|/128)?`)
	myHostName    = regexp.MustCompile(`\$(myhostname\b|\{myhostname})`)
)

func (h hosts) maskValue(value string) string {
	value = h.anyName.ReplaceAllString(value, "HOST")
	value = myHostName.ReplaceAllString(value, "HOST")
	value = h.anyAddress.ReplaceAllString(value, "ADDRESS")
	return singleAddress.ReplaceAllString(value, "ADDRESS")
}

// normalizeList returns a value with one space between its words. In a list with an exclusion, the order always matters.
func normalizeList(value string, isUnordered bool) string {
	words := splitList(value)
	if isUnordered && !strings.Contains(value, "!") {
		slices.Sort(words)
		words = slices.Compact(words)
	}
	return strings.Join(words, " ")
}

// dropCommonWords shortens two long lists to the part in which they differ, with one word around it.
func dropCommonWords(a, b string) (string, string) {
	const shortLength = 40
	if max(len(a), len(b)) <= shortLength {
		return a, b
	}

	x, y := strings.Fields(a), strings.Fields(b)
	if slices.Equal(x, y) {
		return hidden, hidden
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
