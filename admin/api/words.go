package api

import (
	"strings"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/runes"
	"golang.org/x/text/transform"
	"golang.org/x/text/unicode/norm"
	"golang.org/x/text/width"

	"mailraft/internal/mail"
)

// This file decides which words a subject has, and when two texts count as the same.

// accents are the combining marks of Latin, Greek and Cyrillic. Other scripts' marks
// are part of the spelling.
var accents = runes.Predicate(func(r rune) bool { return '\u0300' <= r && r <= '\u036f' })

// lookalikes replaces the characters that Unicode doesn't decompose.
var lookalikes = strings.NewReplacer("’", "'", "‘", "'", "“", `"`, "”", `"`, "„", `"`, "–", "-", "—", "-",
	"ø", "o", "ł", "l", "đ", "d", "ı", "i", "æ", "ae", "œ", "oe")

// Fold returns text without the differences that a search ignores, such as case,
// accents and typographic quotes. Symbols such as ™ stay, so that words end where they did.
func Fold(text string) string {
	if mail.IsASCII(text) {
		return strings.ToLower(text)
	}
	folded, _, _ := transform.String(transform.Chain(width.Fold, norm.NFD, runes.Remove(accents), cases.Fold(), norm.NFC), text)
	return lookalikes.Replace(folded)
}

// maxSubjectWords is the number of words in a subject that are searchable.
const maxSubjectWords = 100

// isUnspaced reports whether r belongs to a script that doesn't separate words
// with spaces (Chinese, Japanese and Thai), or that attaches suffixes to them
// (Korean). Text in these scripts can't be indexed by word.
func isUnspaced(r rune) bool {
	return r > unicode.MaxLatin1 && unicode.In(r, unicode.Han, unicode.Hiragana, unicode.Katakana, unicode.Hangul, unicode.Thai)
}

// SubjectWords returns the lowercased words of subject that are used by the
// "subject" filter and the tracking index. It returns at most maxSubjectWords.
func SubjectWords(subject string) []string {
	isSeparator := func(r rune) bool { return !isPartOfWord(r) || isUnspaced(r) }
	words := strings.FieldsFunc(strings.ToLower(subject), isSeparator)
	return words[:min(len(words), maxSubjectWords)]
}

func isPartOfWord(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// UnspacedParts returns the runs of Chinese, Japanese, Korean and Thai text in
// subject, which [SubjectWords] omits.
func UnspacedParts(subject string) []string {
	return strings.FieldsFunc(subject, func(r rune) bool { return !isUnspaced(r) })
}
