package dovecot

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Replication takes a file that's missing from a folder in which others may
// expunge for a deleted message (see replication/expected.go). A global ACL
// entry can extend that to all mail without the admin realizing it.

// expungeRule captures the folder pattern and identifier of a line in a global
// ACL file that grants the expunge right, "e".
var expungeRule = regexp.MustCompile(`(?m)^[ \t]*("[^"\n]*"|[^#\s]\S*)[ \t]+("[^"\n]*"|\S+)[ \t]+(?:[a-z]*e|.*:.*\bexpunge\b)`)

// warnAboutGlobalExpungers names the global ACL entries that turn off the
// warning about lost files.
func (a *configAdditions) warnAboutGlobalExpungers() {
	if !a.isPair() || !a.HasShared || !a.HasACLPlugin {
		return
	}

	var entries []string
	add := func(id, pattern string) {
		id, pattern = unquote(id), unquote(pattern)
		if id != "owner" && !strings.HasPrefix(id, "-") && !a.IsForeign(pattern) {
			entries = append(entries, id+" in "+pattern)
		}
	}

	path := cmp.Or(a.globalACLFor("doveadm").path, a.site.getFor("doveadm", "acl_global_path"))
	rules, _ := globalACL{path: path}.readRules() // most sites have none
	for _, match := range expungeRule.FindAllStringSubmatch(rules, -1) {
		add(match[2], match[1])
	}
	for _, s := range a.site { // Dovecot 2.4 has ACL sections instead
		letters, _, _ := strings.Cut(s.value, " ")
		isOwnFolder := slices.Contains([]string{"", a.inboxName()}, s.enclosingName("namespace"))
		if s.isACLRule() && strings.HasSuffix(s.name, "rights") && strings.Contains(letters, "e") && isOwnFolder {
			add(s.enclosingName("acl"), cmp.Or(s.enclosingName("mailbox"), "*"))
		}
	}

	if len(entries) > 0 {
		a.addNote("Your global ACLs let other users expunge mail (%s), so files that are lost from those folders look like deleted "+
			`messages and cause no warning. Remove the "e" right unless it's needed. See "Shared folders" in docs/pair/restore-mail.md.`,
			strings.Join(entries, ", "))
	}
}
