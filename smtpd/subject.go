package smtpd

import (
	"encoding/base64"
	"io"
	"mime/quotedprintable"
	"regexp"
	"strings"

	"mailraft/internal/mail"

	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/unicode/norm"
)

// Subjects made of encoded words (RFC 2047), such as "=?UTF-8?Q?Caf=C3=A9?="
// for "Café", can't be read or searched as they are. We decode the subject
// once, on arrival, so that the CLI, the web console and bounces can all use
// plain text. The message itself isn't modified.
//
// mime.WordDecoder is too strict for real mail. It fails on truncated words,
// missing padding and unknown charsets, and corrupts characters that are split
// across two words.

// encodedWord matches an encoded word, capturing its charset, encoding and
// text. It skips any language tag after the charset (RFC 2231 §5). The last
// word may be incomplete, since the sender may have truncated the subject, and
// we only keep its first maxFieldLength bytes.
//
//	=?UTF-8?Q?Caf=C3=A9?=    "UTF-8", "Q", "Caf=C3=A9"
//	=?UTF-8*en?B?SGk=?=      "UTF-8", "B", "SGk="
//	=?UTF-8?Q?Ca             "UTF-8", "Q", "Ca"
//	=?UTF-8?Q                cut off before the text, so all captures are empty
var encodedWord = regexp.MustCompile(`=\?([\w.:-]+)(?:\*[\w-]*)?\?([bBqQ])\?([^?]*)(?:\?=|\??$)|=\?[\w*.:-]+\??[bBqQ]?$`)

// decodeSubject decodes a Subject field's value into a single line that's safe
// to display.
func decodeSubject(value string) string {
	var text, charset string
	var pending []byte // bytes from adjacent words in charset, not yet converted
	end := 0           // offset of the end of the previous word
	for _, at := range encodedWord.FindAllStringIndex(value, -1) {
		word := encodedWord.FindStringSubmatch(value[at[0]:at[1]])
		wordCharset, encoding, encoded := word[1], word[2], word[3]
		between := value[end:at[0]]
		if strings.TrimSpace(between) == "" {
			between = "" // ignore whitespace between words (RFC 2047 §6.2)
		}

		// A character may be split across adjacent words, so only convert the
		// pending bytes when plain text or another charset ends the run.
		if between != "" || !strings.EqualFold(wordCharset, charset) {
			text += convertCharset(pending, charset) + between
			pending, charset = nil, wordCharset
		}
		pending = append(pending, decodeWord(encoding, encoded)...)
		end = at[1]
	}

	text += convertCharset(pending, charset) + value[end:]
	// Some mail clients send "ä" as a letter plus a combining accent. Normalize
	// it so that a search for "ä" matches.
	return mail.CleanText(norm.NFC.String(text), maxFieldLength)
}

// decodeWord decodes an encoded word's text. encoding is "B" for base64, or "Q"
// for quoted-printable with "_" standing for a space. If the text is malformed,
// the result is whatever was decoded before the error.
func decodeWord(encoding, encoded string) (decoded []byte) {
	if strings.EqualFold(encoding, "B") {
		decoded, _ = base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded, "="))
	} else {
		decoded, _ = io.ReadAll(quotedprintable.NewReader(strings.NewReader(strings.ReplaceAll(encoded, "_", "=20"))))
	}
	return decoded
}

// convertCharset converts text to UTF-8. It interprets charset names the way
// browsers and mail clients do, for example treating GB2312 as its superset
// GBK. Text in an unknown charset is left as is, so that at least the ASCII
// parts are readable.
func convertCharset(text []byte, charset string) string {
	if encoding, err := htmlindex.Get(charset); err == nil {
		text, _ = encoding.NewDecoder().Bytes(text) // never fails; invalid bytes are replaced
	}
	return string(text)
}
