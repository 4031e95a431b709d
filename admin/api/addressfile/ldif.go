package addressfile

import (
	"encoding/base64"
	"slices"
	"strings"
)

// LDIF is the export format of LDAP directories, including Active Directory. This file finds the mailboxes and
// groups in such an export. Each product has its own attributes for them, so several are recognized.

// Attributes with the aliases of a mailbox, and with the members of a group, in lower case.
var (
	aliasAttributes   = []string{"mailalternateaddress", "gosamailalternateaddress", "mailalias", "proxyaddresses"}
	addressAttributes = []string{"rfc822mailmember", "mgrprfc822mailmember", "rfc822member"} // members by address
	nameAttributes    = []string{"member", "uniquemember", "memberuid"}                      // members by DN or uid
)

// entry is an entry of an LDIF file.
type entry struct {
	line   int
	dn     string              // distinguished name, by which groups refer to the entry
	values map[string][]string // by attribute in lower case, without options
}

// readLDIF reads entries with a mail address (RFC 2849). Entries with members are groups. Entries
// without an address are ignored, because directories have many.
func (r *reader) readLDIF(content []byte) {
	entries := r.parseEntries(content)
	addresses := map[string]string{} // by DN, and by uid, in order to find the members of groups
	for _, e := range entries {
		if a := e.address(); a != "" {
			addresses[normalizeDN(e.dn)] = a
			for _, uid := range e.values["uid"] {
				addresses["uid "+strings.ToLower(uid)] = a
			}
		}
	}
	for _, e := range entries {
		text := e.address()
		isGroup := e.isGroup()
		isMailAlias := len(e.find(addressAttributes)) > 0 && len(e.values["cn"]) > 0
		if text == "" && isMailAlias {
			text = e.values["cn"][0] // the class nisMailAlias has its address in the common name
		}
		if text == "" {
			continue
		}
		address, ok := r.parseAddress(e.line, text)
		if !ok {
			continue
		}
		if isGroup {
			r.addLDIFGroup(e, address, addresses)
			continue
		}
		aliases := []string{}
		for _, a := range slices.Concat(e.values["mail"], e.find(aliasAttributes)) {
			if a = trimProxy(a); a == "" {
				continue
			}
			a, ok := r.parseAddress(e.line, a)
			isSame := func(other string) bool { return strings.EqualFold(other, a) }
			if ok && !isSame(address) && !slices.ContainsFunc(aliases, isSame) {
				aliases = append(aliases, a)
			}
		}
		r.addMailbox(e.line, address, "", aliases)
	}
}

func (r *reader) addLDIFGroup(e entry, address string, addresses map[string]string) {
	var members []string
	add := func(text string) {
		if a, ok := r.parseAddress(e.line, text); ok && !slices.Contains(members, a) {
			members = append(members, a)
		}
	}
	for _, name := range e.find(nameAttributes) {
		text := addresses[normalizeDN(name)]
		if !strings.Contains(name, "=") {
			text = addresses["uid "+strings.ToLower(name)]
		}
		if text == "" {
			r.refuse(e.line, "the member %s of %s is not in the file, or has no mail address", name, address)
			continue
		}
		add(text)
	}
	for _, text := range e.find(addressAttributes) {
		add(text)
	}
	if len(members) == 0 {
		r.refuse(e.line, "the group %s has no members with a mail address", address)
		return
	}
	r.addTargets(e.line, address, members)
}

func (e entry) find(attributes []string) (values []string) {
	for _, a := range attributes {
		values = append(values, e.values[a]...)
	}
	return values
}

func (e entry) isGroup() bool {
	hasMembers := len(e.find(addressAttributes))+len(e.find(nameAttributes)) > 0
	isGroupClass := func(class string) bool { return strings.Contains(strings.ToLower(class), "group") }
	return hasMembers || slices.ContainsFunc(e.values["objectclass"], isGroupClass)
}

// address returns the main address of an entry, or "".
func (e entry) address() string {
	if len(e.values["mail"]) > 0 {
		return e.values["mail"][0]
	}
	for _, a := range e.values["proxyaddresses"] {
		if main, ok := strings.CutPrefix(a, "SMTP:"); ok {
			return main
		}
	}
	return ""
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

// normalizeDN returns a DN in lower case and without spaces after its commas. This is enough to
// compare the names that one server writes.
func normalizeDN(dn string) string {
	parts := strings.Split(strings.ToLower(dn), ",")
	for i := range parts {
		parts[i] = strings.TrimSpace(parts[i])
	}
	return strings.Join(parts, ",")
}

// parseEntries splits a file into entries. It joins folded lines and decodes base64.
func (r *reader) parseEntries(content []byte) (entries []entry) {
	var e *entry
	end := func() {
		if e != nil && r.checkEntry(e) {
			entries = append(entries, *e)
		}
		e = nil
	}
	lines := strings.Split(strings.ReplaceAll(string(content), "\r\n", "\n"), "\n")
	n := 0
	for n < len(lines) {
		text, start := lines[n], n+1
		for n++; n < len(lines) && strings.HasPrefix(lines[n], " "); n++ {
			text += lines[n][1:]
		}
		switch {
		case text == "":
			end()
			continue
		case text[0] == '#' || e == nil && strings.HasPrefix(strings.ToLower(text), "version:"):
			continue
		}
		if e == nil {
			e = &entry{line: start, values: map[string][]string{}}
		}
		r.parseAttribute(start, e, text)
	}
	end()
	return entries
}

// parseAttribute adds an attribute to an entry.
func (r *reader) parseAttribute(line int, e *entry, text string) {
	name, value, ok := strings.Cut(text, ":")
	if !ok {
		r.fail(line, "%q is not an attribute", text)
		return
	}
	name, options, _ := strings.Cut(strings.ToLower(strings.TrimSpace(name)), ";")
	// Active Directory cuts long lists off, and marks them with a range. Only the last part ends with "*".
	span, isRange := strings.CutPrefix(options, "range=")
	first, last, hasEnd := strings.Cut(span, "-")
	if isRange && hasEnd && last != "*" {
		r.fail(line, "the list of %s is incomplete: it has only values %s to %s", name, first, last)
	}
	switch {
	case strings.HasPrefix(value, ":"):
		decoded, err := base64.StdEncoding.DecodeString(strings.TrimSpace(value[1:]))
		if err != nil {
			r.fail(line, "the value of %s is not valid base64", name)
			return
		}
		value = string(decoded)
	case strings.HasPrefix(value, "<"):
		return // a reference to a file, as used for photographs
	default:
		value = strings.TrimLeft(value, " ")
	}
	if name == "dn" {
		e.dn = value
		return
	}
	e.values[name] = append(e.values[name], value)
}

// checkEntry reports whether an entry describes an object of the directory. ldapsearch also writes the result of
// the search as an entry. An incomplete search is a problem, because an import would remove the missing users.
func (r *reader) checkEntry(e *entry) bool {
	if result := e.values["result"]; e.dn == "" && len(result) > 0 {
		if !strings.HasPrefix(result[0], "0") {
			r.fail(e.line, "the search was not complete: %s", result[0])
		}
		return false
	}
	if e.dn == "" && len(e.values["ref"]) > 0 {
		return false // Active Directory refers to its other partitions
	}
	if change := e.values["changetype"]; len(change) > 0 && !strings.EqualFold(change[0], "add") {
		r.fail(e.line, "this is a list of changes, not of entries")
		return false
	}
	if e.dn == "" {
		r.fail(e.line, "the entry has no dn")
	}
	return e.dn != ""
}
