package addressfile

import (
	"encoding/base64"
	"maps"
	"slices"
	"strings"
)

// LDIF is the export format of LDAP directories, including Active Directory. This file finds the mailboxes and
// groups in such an export. Each product has its own attributes for them, so several are recognized.

// The attributes that the reader knows, in lower case.
var (
	// addressAttributes have the addresses of the entry itself.
	addressAttributes = strings.Fields(`zimbramaildeliveryaddress mail mailalternateaddress gosamailalternateaddress mailalias
		proxyaddresses maillocaladdress zimbramailalias`)
	// targetAttributes have the addresses to which its mail goes.
	targetAttributes = strings.Fields(`rfc822mailmember mgrprfc822mailmember rfc822member mailgroupmember maildrop
		mailroutingaddress targetaddress zimbramailforwardingaddress`)
	// memberAttributes have members by DN or uid.
	memberAttributes = strings.Fields("member uniquemember memberuid")
	// With serverAttributes, the mailbox server forwards mail. If mailraft did so too, the mail would arrive twice.
	serverAttributes = strings.Fields("altrecipient zimbraprefmailforwardingaddress")
)

// entry is an entry of an LDIF file.
type entry struct {
	line   int
	dn     string              // distinguished name, by which groups refer to the entry
	values map[string][]string // by attribute in lower case, without options
}

// readLDIF reads entries with a mail address (RFC 2849). Entries with members or targets are groups. Entries
// without an address are ignored, because directories have many.
func (r *reader) readLDIF(content []byte) {
	entries := r.parseEntries(content)
	addresses := map[string]string{} // by DN, and by uid, in order to find the members of groups
	for _, e := range entries {
		if own := e.addresses(); len(own) > 0 {
			addresses[normalizeDN(e.dn)] = own[0]
			for _, uid := range e.values["uid"] {
				addresses["uid "+strings.ToLower(uid)] = own[0]
			}
		}
	}
	for _, e := range entries {
		r.addEntry(e, addresses)
	}
}

// addEntry adds the mailbox or group of an entry. addresses has the main addresses of all entries.
func (r *reader) addEntry(e entry, addresses map[string]string) {
	x := record{line: e.line, class: strings.Join(e.values["objectclass"], " "), others: maps.Clone(e.values)}
	for _, known := range slices.Concat(addressAttributes, targetAttributes, memberAttributes, serverAttributes) {
		delete(x.others, known)
	}
	x.addresses = r.parseAddresses(e.line, e.addresses())
	if len(x.addresses) == 0 {
		r.isUnderstood(x) // reports addresses in unknown attributes
		return
	}
	address := x.addresses[0]
	x.targets = r.findTargets(e, address, addresses)
	if len(e.find(memberAttributes)) > 0 || len(e.find(targetAttributes)) > 0 {
		x.class += " group" // so that the entry is no mailbox even if all its targets were left out
	}
	isForwardedByServer := len(e.find(serverAttributes)) > 0
	isZimbraAccount := strings.Contains(strings.ToLower(x.class), "zimbraaccount")
	if isZimbraAccount && len(x.targets) > 0 { // Zimbra forwards the mail of an account itself, so the entry is a plain mailbox
		isForwardedByServer = true
		x.targets, x.class = nil, ""
	}
	isOwnTarget := len(x.targets) == 1 && strings.EqualFold(x.targets[0], address)
	if isOwnTarget && strings.Contains(strings.ToLower(x.class), "contact") {
		r.warn(e.line, "%s is a contact; it gets mail only as a member of groups", address)
		return
	}
	if !r.isUnderstood(x) {
		return
	}
	if len(x.targets) > 0 && !isOwnTarget {
		r.addForwarding(x)
		return
	}
	if isForwardedByServer {
		r.warn(e.line, "%s becomes a mailbox; its mailbox server must do the forwarding", address)
	}
	if len(e.values["mail"]) > 1 && e.findPrimary() == "" {
		r.warn(e.line, "%s becomes the mailbox of %s, because it comes first", address, strings.Join(x.addresses[1:], ", "))
	}
	r.addMailbox(e.line, address, "", x.addresses[1:])
}

// findTargets returns the members of an entry, and the addresses to which it forwards mail.
func (r *reader) findTargets(e entry, address string, addresses map[string]string) []string {
	var texts []string
	for _, name := range e.find(memberAttributes) {
		text := addresses[normalizeDN(name)]
		if !strings.Contains(name, "=") {
			text = addresses["uid "+strings.ToLower(name)]
		}
		if text == "" {
			r.refuse(e.line, "the member %s of %s is not in the file, or has no mail address", name, address)
		}
		texts = append(texts, text)
	}
	for _, text := range e.find(targetAttributes) {
		switch {
		case containsFold(e.values["uid"], text) && !strings.Contains(text, "@"): // the user's own mailbox
			text = address
		case trimProxy(text) == "":
			r.refuse(e.line, "%s leads to %s, which is no mail address", address, text)
		}
		texts = append(texts, text)
	}
	return r.parseAddresses(e.line, texts)
}

func (e entry) find(attributes []string) (values []string) {
	for _, a := range attributes {
		values = append(values, e.values[a]...)
	}
	return values
}

// addresses returns the addresses of an entry, the main one first. They may be repeated or invalid.
func (e entry) addresses() []string {
	all := append([]string{e.findPrimary()}, e.find(addressAttributes)...)
	all = slices.DeleteFunc(all, func(text string) bool { return trimProxy(text) == "" })
	if len(all) == 0 && len(e.values["rfc822mailmember"]) > 0 {
		return e.values["cn"] // the class nisMailAlias has its address in the common name
	}
	return all
}

// findPrimary returns the address that the entry marks as its main one, or "". The values of an attribute have no order.
func (e entry) findPrimary() string {
	for _, a := range e.values["proxyaddresses"] {
		if main, ok := strings.CutPrefix(a, "SMTP:"); ok {
			return main
		}
	}
	if list := e.values["zimbramaildeliveryaddress"]; len(list) > 0 {
		return list[0]
	}
	return ""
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
