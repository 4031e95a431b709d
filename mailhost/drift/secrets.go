package drift

import (
	"regexp"
	"strings"
)

// Settings can have secrets in many forms: passwords, inline tables, URLs, arguments of commands, and keys in the names of DNS
// block lists. No list of these forms is complete, so this file lists the forms that are harmless, and hides all others.

// hidden stands for text that could be a secret.
const hidden = "(hidden)"

var (
	plainName  = regexp.MustCompile(`^[\w .*!/-]*$`)
	plainValue = regexp.MustCompile(`(?i)^(|yes|no|` + present + `|unlimited|\d+ ?([kmgt]?b?|[smhdw]|(sec|min|hour|day|week)s?))$`)
	quotaRule  = regexp.MustCompile(`^[\w*/. -]+:(ignore|((storage|bytes|messages)=[+-]?\d+[a-zA-Z%]*:?)+)$`)

	// plainWord matches a keyword or a path, a version of TLS, a table in a file, an address with its mask or port, and a Unix socket.
	plainWord = regexp.MustCompile(`^([\w$!%~\\/.()*+<>-]+|[<>]=TLSv[\d.]+|(proxy:)?[a-z]+:[/~$][\w${}%/.-]*|` +
		`[\d.]+:\d+|[\da-f]*::[\da-f:/]*|([\w-]+:)?\[[\w.:-]+]([:/]\d+)?|(lmtp:)?(unix:[\w/.-]+|inet:[\w.-]+:\d+))$`)

	// plainChoice matches a choice between two keywords, such as "${stress?{10}:{300}}".
	plainChoice = regexp.MustCompile(`\$\{\w+\?\{[\w$]*}:\{[\w$]*}}`)

	// After such a word, the words of a list of Postfix can be data instead of keywords.
	inlineData = regexp.MustCompile(`(^|[^$])\{|static:|://`)
	blockList  = regexp.MustCompile(`rbl|dnsbl|dnswl|rhsbl|rhswl`)

	// A number is no harmless value for these settings of Dovecot.
	dovecotSecret = regexp.MustCompile(`(?i)(pass|pw|secret|key|token|salt|nonce|credential|args)[^/]*$|fields|environment|parameters`)
	dovecotPlain  = regexp.MustCompile(`(^|[/_])(driver|protocols?|plugins|mechanisms|extensions|networks|listen|address|ssl|` +
		`location|home|path|dir|prefix|separator|special_use|auto|type|user|group|uid|gid|hostname|format)$`)
)

// showParameter returns the harmless parts of the value of one of Postfix's own parameters.
func showParameter(name, value string) string {
	isCommandLine := strings.Contains(name, "command") && !plainValue.MatchString(value)
	if isCommandLine || strings.HasSuffix(name, "_environment") {
		return hidden
	}
	return showWords(value, blockList.MatchString(name+value))
}

// showDovecotSetting returns the harmless parts of a value. Plugins can add any setting, so only known settings show their words.
func showDovecotSetting(name, value string) string {
	switch {
	case dovecotSecret.MatchString(name) && value != present:
		return hidden
	case dovecotPlain.MatchString(name):
		const hidesDomains = false // only the block lists of Postfix have keys in their domains
		return showWords(value, hidesDomains)
	}
	return showQuota(value)
}

// showQuota returns a value if it is a number, a size or a rule with such limits.
func showQuota(value string) string {
	if plainValue.MatchString(value) || quotaRule.MatchString(value) {
		return value
	}
	return hidden
}

// showWords returns the harmless words of a list.
func showWords(value string, hidesDomains bool) string {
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

// nameSection returns the name of a section of Dovecot, such as "service imap", without a secret.
func nameSection(kind, name string) string {
	if hasAddress := kind == "local" || kind == "remote"; !hasAddress {
		name = showName(name)
	}
	return strings.TrimSpace(showName(kind) + " " + name)
}

func showName(name string) string {
	if !plainName.MatchString(name) {
		return hidden
	}
	return name
}
