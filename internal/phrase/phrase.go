// Package phrase formats parts of the messages that administrators read, such
// as a suggested command or an optional clause.
package phrase

import "strings"

// FreePostfixPorts is a shell command that disables Postfix's network
// listeners. Postfix will still send mail submitted by local programs.
const FreePostfixPorts = "postconf -e master_service_disable=inet && systemctl restart postfix"

// ShellCommand returns a command line that an administrator can safely paste
// into a shell. start is trusted text, such as "mailraft queue resume", and is
// included as is. Each word is quoted if necessary to keep it a single
// argument, so words may come from untrusted sources.
func ShellCommand(start string, words ...string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789@%+=:,./_-"
	command := []string{start}
	for _, word := range words {
		if word == "" || strings.Trim(word, plain) != "" {
			word = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
		command = append(command, word)
	}
	return strings.Join(command, " ")
}

// Prefix returns before + text, or "" if text is empty. It's useful for adding
// an optional clause to a sentence.
func Prefix(before, text string) string {
	if text == "" {
		return ""
	}
	return before + text
}
