package drift

import (
	"regexp"
	"strings"
)

// This file redacts settings for display. Secrets can appear in many forms:
// passwords, inline tables, URLs, command arguments, and API keys in DNS
// blocklist names. No denylist could cover them all, so we allowlist the forms
// known to be safe and hide everything else.

// hidden replaces text that might be a secret.
const hidden = "(hidden)"

var (
	plainName  = regexp.MustCompile(`^[\w .*!/-]*$`)
	plainValue = regexp.MustCompile(`(?i)^(|yes|no|` + present + `|unlimited|\d+ ?([kmgt]?b?|[smhdw]|(sec|min|hour|day|week)s?))$`)
	quotaRule  = regexp.MustCompile(`^[\w*/. -]+:(ignore|((storage|bytes|messages)=[+-]?\d+[a-zA-Z%]*:?)+)$`)

	// plainWord matches a keyword, path, TLS version, file-based table, address
	// with a mask or port, or Unix socket.
	plainWord = regexp.MustCompile(`^([\w$!%~\\/.()*+<>-]+|[<>]=TLSv[\d.]+|(proxy:)?[a-z]+:[/~$][\w${}%/.-]*|` +
		`[\d.]+:\d+|[\da-f]*::[\da-f:/]*|([\w-]+:)?\[[\w.:-]+]([:/]\d+)?|(lmtp:)?(unix:[\w/.-]+|inet:[\w.-]+:\d+))$`)

	// plainChoice matches a Postfix conditional that chooses between two
	// keywords, such as "${stress?{10}:{300}}".
	plainChoice = regexp.MustCompile(`\$\{\w+\?\{[\w$]*}:\{[\w$]*}}`)

	// inlineData matches the start of an inline table or URL. The words that
	// follow it in a list may be data rather than keywords.
	inlineData = regexp.MustCompile(`(^|[^$])\{|static:|://`)
	blockList  = regexp.MustCompile(`rbl|dnsbl|dnswl|rhsbl|rhswl`)

	// dovecotSecret matches Dovecot settings whose values are hidden even if
	// they look harmless, such as a number.
	dovecotSecret = regexp.MustCompile(`(?i)(pass|pw|secret|key|token|salt|nonce|credential|args)[^/]*$|fields|environment|parameters`)
	dovecotPlain  = regexp.MustCompile(`(^|[/_])(driver|protocols?|plugins|mechanisms|extensions|networks|listen|address|ssl|` +
		`location|home|path|dir|prefix|separator|special_use|auto|type|user|group|uid|gid|hostname|format)$`)
)

// redactParameter returns the value of a built-in Postfix parameter with
// possible secrets hidden.
func redactParameter(name, value string) string {
	isCommandLine := strings.Contains(name, "command") && !plainValue.MatchString(value)
	if isCommandLine || strings.HasSuffix(name, "_environment") {
		return hidden
	}
	return redactWords(value, blockList.MatchString(name+value))
}

// redactDovecotSetting returns value with possible secrets hidden. Plugins can
// define arbitrary settings, so free-form text is only shown for known ones.
func redactDovecotSetting(name, value string) string {
	switch {
	case dovecotSecret.MatchString(name) && value != present:
		return hidden
	case dovecotPlain.MatchString(name):
		const hidesDomains = false // only Postfix blocklists have keys in their domain names
		return redactWords(value, hidesDomains)
	}
	return redactQuota(value)
}

// redactQuota returns value if it's a number, size, duration, boolean or quota
// rule, and hidden otherwise.
func redactQuota(value string) string {
	if plainValue.MatchString(value) || quotaRule.MatchString(value) {
		return value
	}
	return hidden
}

// redactWords hides every word in a list that isn't known to be safe. If
// hidesDomains is set, it hides domain names too.
func redactWords(value string, hidesDomains bool) string {
	var shown []string
	for _, word := range splitList(value) {
		form := plainChoice.ReplaceAllString(word, "keyword")
		if inlineData.MatchString(form) {
			return strings.Join(append(shown, hidden), " ")
		}

		isDomain := strings.Contains(word, ".") && !strings.Contains(word, "/")
		mayHaveKey := hidesDomains && isDomain
		if !plainWord.MatchString(form) || mayHaveKey {
			word = hidden
		}
		shown = append(shown, word)
	}
	return strings.Join(shown, " ")
}

// redactSection returns the display name of a Dovecot section, such as "service imap".
func redactSection(kind, name string) string {
	if hasAddress := kind == "local" || kind == "remote"; !hasAddress {
		name = redactName(name)
	}
	return strings.TrimSpace(redactName(kind) + " " + name)
}

func redactName(name string) string {
	if !plainName.MatchString(name) {
		return hidden
	}
	return name
}
