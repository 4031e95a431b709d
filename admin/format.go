package admin

import (
	"fmt"
	"strconv"
	"strings"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// The functions below describe objects in the items of a change. An object whose description stays
// the same is not written, so the description must contain every field that a request can change.

func formatDomain(d api.Domain) string {
	s := d.Kind.String()
	if d.AnyMailbox {
		s += " any-mailbox"
	}
	if d.Verify {
		s += " verify"
	}
	if d.Database != "" {
		s += " database=" + d.Database
	}
	if d.NextHop != "" {
		s += " next-hop=" + d.NextHop
	}
	return s
}

func formatMailbox(m api.Mailbox) string {
	s := "database=" + m.Database
	if len(m.Aliases) > 0 {
		s += " aliases=" + strings.Join(m.Aliases, ",")
	}
	for _, source := range m.Sources {
		if source.Name != "" {
			s += " source=" + source.Name
		}
		if len(source.Aliases) != len(m.Aliases) && len(source.Aliases) > 0 {
			s += "(" + strings.Join(source.Aliases, ",") + ")"
		}
	}
	return s
}

func formatGroup(g api.AddressGroup) string {
	s := fmt.Sprintf("%d members: %s", len(g.Members), strings.Join(g.Members, ","))
	if len(g.Sources) > 0 {
		s += " source=" + strings.Join(g.Sources, ",")
	}
	return s
}

func formatCopy(c api.Copy) string {
	s := []string{c.Addr}
	add := func(name, value string, isSet bool) {
		if isSet {
			s = append(s, name+"="+value)
		}
	}
	add("imap", c.IMAP, c.IMAP != "")
	add("site", c.Site, c.Site != "")
	add("lag", mail.FormatDuration(c.Lag.Std()), c.Lag != 0)
	add("preference", strconv.Itoa(c.Preference), c.Preference != 0)
	add("replication-slack", mail.FormatDuration(c.Slack.Std()), c.Slack != 0)
	add("data-through", c.DataThrough.String(), c.DataThrough != 0)
	add("replication", "live", c.Live)
	return strings.Join(s, " ")
}

// truncateText shortens a text to a number of characters.
func truncateText(s string, max int) string {
	if r := []rune(s); len(r) > max {
		return string(r[:max-1]) + "…"
	}
	return s
}
