package addressfile

import (
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/directory"
	"mailraft/internal/phrase"
)

// This file parses Postfix's recipient and alias tables, so a site can migrate
// to mailraft using its existing lists. Problems are reported against r.line,
// so set it before handling each entry.

// logicalLine is one entry in a Postfix table, with any continuation lines joined.
type logicalLine struct {
	number int // line on which the entry starts
	text   string
}

// logicalLines splits a Postfix table into entries, as described in postmap(1).
// A line that starts with whitespace continues the previous entry. Blank lines
// and comments are ignored, even within an entry.
//
// orphan is the line number of a continuation line that precedes the first
// entry, or 0 if there isn't one.
func logicalLines(content []byte) (lines []logicalLine, orphan int) {
	n := 0
	var joined []string // the last entry's lines
	finishEntry := func() {
		if len(joined) > 0 {
			lines[len(lines)-1].text = strings.Join(joined, " ")
		}
	}

	for text := range strings.Lines(string(content)) {
		n++
		trimmed := strings.TrimSpace(text)
		switch {
		case trimmed == "" || trimmed[0] == '#':
		case text[0] != ' ' && text[0] != '\t':
			finishEntry()
			lines, joined = append(lines, logicalLine{number: n}), append(joined[:0], trimmed)
		case len(lines) == 0:
			orphan = n
		default:
			joined = append(joined, trimmed)
		}
	}
	finishEntry()
	return lines, orphan
}

// readLines is like logicalLines, but records an orphaned continuation line as
// a problem.
func (r *reader) readLines(content []byte) []logicalLine {
	lines, orphan := logicalLines(content)
	if orphan != 0 {
		r.line = orphan
		r.fail("the first entry must not start with whitespace")
	}
	return lines
}

// readTable calls add for each entry in a Postfix table. A key ends at
// whitespace or at any character in separators. That lets us read SQL exports
// too, such as sqlite3's, which put "|" between the columns.
func (r *reader) readTable(content []byte, separators string, add func(key, value string)) {
	for _, l := range r.readLines(content) {
		r.line = l.number
		isRegexp := l.text[0] == '/' || strings.HasPrefix(l.text, "!/") || strings.HasPrefix(l.text, "if ")
		if isRegexp {
			r.unsupported("regular expressions are not supported")
			continue
		}
		key, value := l.text, ""
		// Look for separators after the "@", since a local part may contain
		// "|". A quoted local part may also contain spaces, so in that case
		// start from its closing quote.
		start := max(strings.IndexByte(strings.Fields(l.text)[0], '@'), 0)
		if quoted := quotedLocalPart.FindString(l.text); quoted != "" {
			start = len(quoted) - 1
		}
		if i := start + strings.IndexAny(l.text[start:], " \t"+separators); i > start {
			key, value = l.text[:i], strings.TrimSpace(l.text[i+1:])
		}
		// Without a domain, parseAddress would take the quotes literally.
		if strings.HasPrefix(key, `"`) && strings.HasSuffix(key, `"`) {
			r.fail("%s is quoted, so it must include a domain", key)
			continue
		}
		add(key, value)
	}
}

// quotedLocalPart matches a leading quoted string, which may contain backslash escapes.
var quotedLocalPart = regexp.MustCompile(`^"([^"\\]|\\.)*"`)

// transportValue matches a transport(5) value, such as smtp:[mx.example.org].
var transportValue = regexp.MustCompile(`^(smtp|lmtp|relay|error|discard|local|virtual|dovecot)?:`)

// readRecipients reads a table whose keys are the valid addresses. Values are
// ignored unless they look like routes, which suggests that the file is really
// a transport table.
func (r *reader) readRecipients(content []byte) {
	r.readTable(content, "|", func(key, value string) {
		looksLikeDomain := !strings.Contains(key, "@") && strings.Contains(key, ".")
		isRoute := transportValue.MatchString(value) || looksLikeDomain && strings.Contains(value, ":")
		if isRoute {
			r.unsupported("%s maps to a route, not a mailbox; add each domain with --next-hop or --database", key)
			if !strings.Contains(key, "@") && r.Domain != "" {
				key += "@" + r.Domain
			}
			r.SkippedAddresses = append(r.SkippedAddresses, key)
			return
		}
		if domain, ok := strings.CutPrefix(key, "@"); ok {
			r.unsupported("%s accepts all addresses; to configure this, run: %s", key,
				phrase.ShellCommand("mailraft directory domain set", domain, "--any-mailbox"))
			return
		}
		if address, ok := r.parseAddress(key); ok {
			r.addMailbox(address, "" /* database */, nil /* aliases */)
		}
	})
}

// readVirtual reads a virtual(5) table.
//
//   - A key that's just a domain name declares the domain and is skipped. A
//     username like john.smith looks the same, but has an address in its value.
//   - The key @DOMAIN becomes the catch-all group *@DOMAIN.
//   - The value @DOMAIN means the same user in that domain. If the key is also
//     a domain, the group *@OLD gets the target *@NEW, which makes OLD an alias
//     domain rather than a catch-all.
//   - Entries with the same key are merged, because an SQL export has one row
//     per target.
func (r *reader) readVirtual(content []byte) {
	type alias struct {
		line    int
		address string
		targets []string
	}
	var aliases []*alias
	byAddress := map[string]*alias{}
	warnedAboutMerge := false

	r.readTable(content, "|,", func(key, value string) {
		looksLikeDomain := !strings.Contains(key, "@") && strings.Contains(key, ".")
		switch {
		case strings.HasPrefix(key, "@"):
			key = directory.Wildcard + key
		case looksLikeDomain && !strings.Contains(value, "@"):
			r.warn("skipping %s: it looks like a domain", key)
			return
		}

		if len(splitTargets(value)) == 0 {
			r.fail("%s has no value", key)
			return
		}
		if strings.HasPrefix(value, "@") && len(splitTargets(value)) == 1 {
			user, _, _ := strings.Cut(key, "@")
			value = user + value
		}

		address, ok := r.parseAddress(key)
		if !ok {
			return
		}

		x := byAddress[strings.ToLower(address)]
		if x == nil {
			x = &alias{line: r.line, address: address}
			byAddress[strings.ToLower(address)] = x
			aliases = append(aliases, x)
		} else if !warnedAboutMerge {
			warnedAboutMerge = true
			r.warn("lines with the same address are merged, like SQL rows; in a text file, Postfix uses only the first")
		}
		x.targets = append(x.targets, r.parseTargets(key, value)...)
	})

	for _, x := range aliases {
		r.line = x.line
		r.addTargets(x.address, slices.Compact(x.targets))
	}
}

// readAliases reads an aliases(5) file. An alias becomes a mailbox if its
// target is itself, a group if it has other targets, or both. One with no
// usable targets adds nothing.
func (r *reader) readAliases(content []byte) {
	for _, l := range r.readLines(content) {
		r.line = l.number
		name, value, ok := cutName(l.text)
		if !ok || len(splitTargets(value)) == 0 {
			r.fail("%q is not an alias: want NAME: ADDRESS, ADDRESS", l.text)
			continue
		}
		if address, ok := r.parseAddress(name); ok {
			r.addTargets(address, r.parseTargets(name, value))
		}
	}
}

// cutName splits an alias entry at the colon following its name, which may be quoted.
func cutName(s string) (name, value string, ok bool) {
	if rest, quoted := strings.CutPrefix(s, `"`); quoted {
		name, value, ok = strings.Cut(rest, `"`)
		value = strings.TrimSpace(value)
		return name, strings.TrimPrefix(value, ":"), ok && strings.HasPrefix(value, ":")
	}
	name, value, ok = strings.Cut(s, ":")
	return strings.TrimSpace(name), value, ok && strings.TrimSpace(name) != ""
}

var (
	quotedString = regexp.MustCompile(`"([^"\\]|\\.)*"`)
	// displayName matches a target such as "Ann <a@x>" or "a@x (Ann)", but not a command.
	displayName = regexp.MustCompile(`(^|,)[^|,]*([^\s>,|]\s*<|\()`)
)

// parseTargets returns the addresses in an alias's value. Commands, files and
// :include: lists are reported as unsupported.
func (r *reader) parseTargets(name, value string) (targets []string) {
	// Each word of a display name would become a local recipient.
	if displayName.MatchString(quotedString.ReplaceAllString(value, "x")) {
		r.fail("%s has a display name or comment; list only the addresses", name)
		return nil
	}

	for _, t := range splitTargets(value) {
		switch {
		case strings.HasPrefix(t, "|"):
			r.unsupported("%s pipes to the command %s, which is not supported", name, strings.TrimSpace(t[1:]))
		case strings.HasPrefix(t, "/"):
			r.unsupported("%s writes to the file %s, which is not supported", name, t)
		case strings.HasPrefix(strings.ToLower(t), ":include:"):
			r.unsupported("%s includes the file %s, which is not supported", name, t[len(":include:"):])
		default:
			// Strip a leading backslash, which tells Postfix not to expand
			// further aliases.
			if address, ok := r.parseAddress(strings.TrimPrefix(t, `\`)); ok {
				targets = append(targets, address)
			}
		}
	}
	return targets
}

// splitTargets splits value at unquoted commas and whitespace, except that a
// command's arguments stay with the command. It removes the quotes around a
// command, file or :include: target.
func splitTargets(value string) (targets []string) {
	var b strings.Builder
	quoted := false

	flush := func() {
		t := strings.TrimSpace(b.String())
		inner, hasQuote := strings.CutPrefix(t, `"`)
		isQuoted := hasQuote && strings.HasSuffix(inner, `"`)
		if isQuoted && strings.ContainsAny(inner[:1], `|/:"`) { // a command, file or include, or the empty string ""
			t = strings.TrimSuffix(inner, `"`)
		}
		if t != "" {
			targets = append(targets, t)
		}
		b.Reset()
	}

	for _, c := range value {
		isProgram := strings.HasPrefix(strings.TrimSpace(b.String()), "|")
		isSeparator := c == ',' || (c == ' ' || c == '\t') && !isProgram
		switch {
		case c == '"':
			quoted = !quoted
		case isSeparator && !quoted:
			flush()
			continue
		}
		b.WriteRune(c)
	}
	flush()
	return targets
}
