package directory

import (
	"strings"

	"mailraft/admin/api"
	"mailraft/fsm/tables"
	"mailraft/internal/phrase"

	"github.com/dustin/go-humanize/english"
)

// These functions format directory objects as the old and new values shown for
// a change. Plans also compare the two strings to decide whether an object
// needs to be written, so the output must include every field that a request
// can change.

func formatDomain(d api.Domain) string {
	s := d.Kind.String()
	if d.AnyMailbox {
		s += " any-mailbox"
	}
	if d.AnyClient {
		s += " any-client"
	}
	if d.Verify {
		s += " verify"
	}
	if d.ListedOnly {
		s += " listed-only"
	}
	s += phrase.Prefix(" delimiters=", d.Delimiters)
	s += phrase.Prefix(" database=", d.Database) + phrase.Prefix(" next-hop=", d.NextHop.String())
	for _, r := range d.SenderRoutes {
		s += " sender-route=" + r.Sender + "=" + r.NextHop.String()
	}
	return s
}

// formatMailbox returns a string such as "database=DB1 aliases=a@x,b@x
// source=postfix(a@x)". A source is an imported address list that contributed
// to the mailbox. If it contributed only some of the aliases, they follow in
// parentheses.
func formatMailbox(m api.Mailbox) string {
	s := "database=" + m.Database
	if len(m.Aliases) > 0 {
		s += " aliases=" + strings.Join(m.Aliases, ",")
	}
	for _, source := range m.Sources {
		s += phrase.Prefix(" source=", source.Name)
		if hasOnlySome := len(source.Aliases) != len(m.Aliases) && len(source.Aliases) > 0; hasOnlySome {
			s += "(" + strings.Join(source.Aliases, ",") + ")"
		}
	}
	return s
}

func formatGroup(g api.AddressGroup) string {
	members := english.Plural(len(g.Members), "member", "" /* plural */) + ": " + strings.Join(g.Members, ",")
	s := members + phrase.Prefix(" source=", strings.Join(g.Sources, ","))
	if g.Mailbox != nil {
		s += " mailbox=(" + formatMailbox(*g.Mailbox) + ")"
	}
	return s
}

// formatDatabaseSettings describes d's settings for the list of changes in a plan.
func formatDatabaseSettings(d tables.Database) string {
	var words []string
	if d.Verify {
		words = append(words, "verify")
	}
	if d.TestMailbox != "" {
		words = append(words, "test-mailbox="+d.TestMailbox)
	}
	return strings.Join(words, " ")
}

// formatCopy describes the settings of the named copy, or returns "" if d has
// no such copy.
func formatCopy(d tables.Database, name string) string {
	if c := d.Copy(name); c != nil {
		return c.Text()
	}
	return ""
}
