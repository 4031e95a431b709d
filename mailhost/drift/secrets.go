package drift

import (
	"regexp"
	"strings"
)

// This file redacts settings for display. Secrets can appear in many forms:
// passwords, inline tables, URLs, command arguments, and API keys in DNS
// blocklist names. No denylist could cover them all, so we allowlist the forms
// known to be safe and hide everything else.

// redactedText replaces text that might be a secret.
const redactedText = "(hidden)"

var (
	// safeName matches the Dovecot setting and section names that we can show.
	safeName = regexp.MustCompile(`^[\w .*!/-]*$`)
	// safeScalar matches an empty value, boolean, number, size or duration,
	// such as "yes", "50M" or "30 secs". It also matches presentValue.
	safeScalar = regexp.MustCompile(`(?i)^(|yes|no|` + presentValue + `|unlimited|\d+ ?([kmgt]?b?|[smhdw]|(sec|min|hour|day|week)s?))$`)
	// quotaRule matches a Dovecot quota rule, such as "*:storage=1G" or "Trash:ignore".
	quotaRule = regexp.MustCompile(`^[\w*/. -]+:(ignore|((storage|bytes|messages)=[+-]?\d+[a-zA-Z%]*:?)+)$`)

	// safeWord matches the list elements that we can show. In order, its
	// alternatives are:
	//
	//   - a keyword, domain or path: permit_mynetworks, /etc/aliases
	//   - a TLS version: >=TLSv1.2
	//   - a file-based table: hash:/etc/postfix/virtual
	//   - an IPv4 address and port: 127.0.0.1:10024
	//   - an IPv6 address or network: fe80::/10
	//   - a host in brackets: smtp:[relay.example.org]:587
	//   - a socket: lmtp:unix:private/dovecot-lmtp, inet:localhost:11332
	safeWord = regexp.MustCompile(`^([\w$!%~\\/.()*+<>-]+|[<>]=TLSv[\d.]+|(proxy:)?[a-z]+:[/~$][\w${}%/.-]*|` +
		`[\d.]+:\d+|[\da-f]*::[\da-f:/]*|([\w-]+:)?\[[\w.:-]+]([:/]\d+)?|(lmtp:)?(unix:[\w/.-]+|inet:[\w.-]+:\d+))$`)

	// safeConditional matches a Postfix conditional that chooses between two
	// keywords, such as "${stress?{10}:{300}}".
	safeConditional = regexp.MustCompile(`\$\{\w+\?\{[\w$]*}:\{[\w$]*}}`)

	// inlineData matches the start of an inline table or URL. The words that
	// follow it in a list may be data rather than keywords.
	inlineData = regexp.MustCompile(`(^|[^$])\{|static:|://`)
	// blockList matches Postfix parameters whose name or value mentions a DNS
	// blocklist or allowlist. The list's domain may include an API key.
	blockList = regexp.MustCompile(`rbl|dnsbl|dnswl|rhsbl|rhswl`)

	// dovecotSecret matches Dovecot settings whose values are hidden even if
	// they look harmless, such as a number. It's applied to the setting's full
	// path, in which slashes separate the enclosing sections. The first group
	// of words only counts in the last element, so that a section such as
	// "passdb" doesn't hide everything in it.
	dovecotSecret = regexp.MustCompile(`(?i)(pass|pw|secret|key|token|salt|nonce|credential|args)[^/]*$|fields|environment|parameters`)
	// dovecotNonSecret matches Dovecot settings that are known to hold
	// keywords, paths or addresses.
	dovecotNonSecret = regexp.MustCompile(`(^|[/_])(driver|protocols?|plugins|mechanisms|extensions|networks|listen|address|ssl|` +
		`location|home|path|dir|prefix|separator|special_use|auto|type|user|group|uid|gid|hostname|format)$`)
)

// redactParameter returns the value of a built-in Postfix parameter with
// possible secrets hidden. The caller hides user-defined parameters entirely.
func redactParameter(name, value string) string {
	isCommandLine := strings.Contains(name, "command") && !safeScalar.MatchString(value)
	if isCommandLine || strings.HasSuffix(name, "_environment") {
		return redactedText
	}
	return redactWords(value, blockList.MatchString(name+value))
}

// redactDovecotSetting returns value with possible secrets hidden. name is the
// setting's full path. Plugins can define arbitrary settings, so free-form text
// is only shown for known ones.
func redactDovecotSetting(name, value string) string {
	switch {
	case dovecotSecret.MatchString(name) && value != presentValue:
		return redactedText
	case dovecotNonSecret.MatchString(name):
		const hidesDomains = false // only Postfix blocklists have keys in their domain names
		return redactWords(value, hidesDomains)
	}
	return redactUnlessScalar(value)
}

func redactUnlessScalar(value string) string {
	if safeScalar.MatchString(value) || quotaRule.MatchString(value) {
		return value
	}
	return redactedText
}

// redactWords splits value at commas and whitespace, and hides every word that
// isn't known to be safe. If hidesDomains is set, it hides domain names too.
// From the start of an inline table or URL, it hides the whole rest of the
// value.
func redactWords(value string, hidesDomains bool) string {
	var shown []string
	for _, word := range splitList(value) {
		// Check the word with any safe conditional replaced by an arbitrary
		// safe word, so that its braces aren't mistaken for an inline table.
		form := safeConditional.ReplaceAllString(word, "keyword")
		if inlineData.MatchString(form) {
			return strings.Join(append(shown, redactedText), " ")
		}

		isDomain := strings.Contains(word, ".") && !strings.Contains(word, "/")
		mayHaveAPIKey := hidesDomains && isDomain
		if !safeWord.MatchString(form) || mayHaveAPIKey {
			word = redactedText
		}
		shown = append(shown, word)
	}
	return strings.Join(shown, " ")
}

// redactSection returns the display name of a Dovecot section, such as "service
// imap". The name of a "local" or "remote" section is an IP address or network,
// so it's always shown.
func redactSection(kind, name string) string {
	if hasAddress := kind == "local" || kind == "remote"; !hasAddress {
		name = redactName(name)
	}
	return strings.TrimSpace(redactName(kind) + " " + name)
}

func redactName(name string) string {
	if !safeName.MatchString(name) {
		return redactedText
	}
	return name
}
