package addressfile

import (
	"regexp"
	"slices"
	"strings"

	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// This file reads the tables in which Postfix keeps its recipients and aliases, so that a site can move to
// mailraft with the lists that it has. Entries that mailraft cannot follow, such as programs, are reported.

// logicalLine is an entry of a Postfix table, which can continue in further lines.
type logicalLine struct {
	number int // it begins in this line of the file
	text   string
}

// logicalLines returns the entries of a Postfix table (postmap(1)). Empty lines and comments are
// ignored, also inside of an entry. A line that begins with white space continues the entry before.
// orphan is the number of such a line before the first entry, or 0.
func logicalLines(content []byte) (lines []logicalLine, orphan int) {
	n := 0
	for text := range strings.Lines(string(content)) {
		n++
		trimmed := strings.TrimSpace(text)
		switch {
		case trimmed == "" || trimmed[0] == '#':
		case text[0] != ' ' && text[0] != '\t':
			lines = append(lines, logicalLine{number: n, text: trimmed})
		case len(lines) == 0:
			orphan = n
		default:
			lines[len(lines)-1].text += " " + trimmed
		}
	}
	return lines, orphan
}

// readLines returns the entries of a Postfix table, and reports a continuation that has no entry.
func (r *reader) readLines(content []byte) []logicalLine {
	lines, orphan := logicalLines(content)
	if orphan != 0 {
		r.line = orphan
		r.fail("the first entry must not start with whitespace")
	}
	return lines
}

// readTable calls add for each entry of a Postfix table. Besides white space, one of the separators can end a key, as in
// the rows of an SQL export.
func (r *reader) readTable(content []byte, separators string, add func(key, value string)) {
	for _, l := range r.readLines(content) {
		r.line = l.number
		isRegexp := l.text[0] == '/' || strings.HasPrefix(l.text, "!/") || strings.HasPrefix(l.text, "if ")
		if isRegexp {
			r.refuse("regular expressions are not supported")
			continue
		}
		key, value := l.text, ""
		at := max(strings.IndexByte(strings.Fields(l.text)[0], '@'), 0) // a local part may contain "|"
		if i := at + strings.IndexAny(l.text[at:], " \t"+separators); i > at && l.text[0] != '"' {
			key, value = l.text[:i], strings.TrimSpace(l.text[i+1:])
		}
		add(key, value)
	}
}

// transportValue matches a value of transport(5), such as smtp:[mx.example.org].
var transportValue = regexp.MustCompile(`^(smtp|lmtp|relay|error|discard|local|virtual|dovecot)?:`)

// readRecipients reads a table whose keys are valid addresses. Its values have no meaning, but a value that looks like a
// route shows that the file is a transport table.
func (r *reader) readRecipients(content []byte) {
	r.readTable(content, "|", func(key, value string) {
		looksLikeDomain := !strings.Contains(key, "@") && strings.Contains(key, ".")
		isRoute := transportValue.MatchString(value) || looksLikeDomain && strings.Contains(value, ":")
		if isRoute {
			r.refuse("%s maps to a route, not a mailbox; add each domain with --next-hop or --database", key)
			return
		}
		if domain, ok := strings.CutPrefix(key, "@"); ok {
			r.refuse("%s accepts all addresses; to configure this, run: %s", key,
				mail.ShellCommand("mailraft directory domain set", domain, "--any-mailbox"))
			return
		}
		if address, ok := r.parseAddress(key); ok {
			r.addMailbox(address, "", nil)
		}
	})
}

// readVirtual reads virtual(5). A key that is only a domain declares this domain, and is ignored. A user such as
// john.smith looks like a domain, but has an address in its value. The key @DOMAIN becomes the group *@DOMAIN. The
// value @DOMAIN stands for the same user in that domain. A key gets the targets of all its lines, because an SQL export
// has one row for each target.
func (r *reader) readVirtual(content []byte) {
	type alias struct {
		line    int
		address string
		targets []string
	}
	var aliases []*alias
	byAddress := map[string]*alias{}
	hasJoined := false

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
		} else if !hasJoined {
			hasJoined = true
			r.warn("lines with the same address are merged, like SQL rows; in a text file, Postfix uses only the first")
		}
		x.targets = append(x.targets, r.parseTargets(key, value)...)
	})

	for _, x := range aliases {
		r.line = x.line
		r.addTargets(x.address, slices.Compact(x.targets))
	}
}

// readAliases reads aliases(5).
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

// cutName splits an alias at the colon after its name, which can be in quotes.
func cutName(s string) (name, value string, ok bool) {
	if rest, quoted := strings.CutPrefix(s, `"`); quoted {
		name, value, ok = strings.Cut(rest, `"`)
		value = strings.TrimSpace(value)
		return name, strings.TrimPrefix(value, ":"), ok && strings.HasPrefix(value, ":")
	}
	name, value, ok = strings.Cut(s, ":")
	return strings.TrimSpace(name), value, ok && strings.TrimSpace(name) != ""
}

// parseTargets returns the addresses to which an alias leads. It leaves out programs, files and
// lists in other files.
func (r *reader) parseTargets(name, value string) (targets []string) {
	for _, t := range splitTargets(value) {
		switch {
		case strings.HasPrefix(t, "|"):
			r.refuse("%s pipes to the command %s, which is not supported", name, strings.TrimSpace(t[1:]))
		case strings.HasPrefix(t, "/"):
			r.refuse("%s writes to the file %s, which is not supported", name, t)
		case strings.HasPrefix(strings.ToLower(t), ":include:"):
			r.refuse("%s includes the file %s, which is not supported", name, t[len(":include:"):])
		default:
			// A backslash keeps Postfix from expanding further aliases.
			if address, ok := r.parseAddress(strings.TrimPrefix(t, `\`)); ok {
				targets = append(targets, address)
			}
		}
	}
	return targets
}

// splitTargets splits a list at commas and white space that are not in quotes. The arguments of a
// program belong to it. Quotes around a whole target are removed.
func splitTargets(value string) (targets []string) {
	var b strings.Builder
	quoted := false

	end := func() {
		t := strings.TrimSpace(b.String())
		inner, hasQuote := strings.CutPrefix(t, `"`)
		isQuoted := hasQuote && strings.HasSuffix(inner, `"`)
		if isQuoted && strings.ContainsAny(inner[:1], `|/:"`) { // a program, a file, an include, or nothing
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
			end()
			continue
		}
		b.WriteRune(c)
	}
	end()
	return targets
}
