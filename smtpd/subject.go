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

// People cannot read or search a subject that consists of encoded words (RFC 2047). So the server decodes the subject
// once, when the message arrives, and commands, the console and notices all get plain text. The content does not change.
//
// mime.WordDecoder is too strict for real mail: it gives up on a word that is cut off, on missing padding and on an
// unknown charset, and it destroys a character whose bytes are in two words.

// encodedWord matches the charset, the encoding and the text of an encoded word. A language after the charset (RFC 2231
// §5) is skipped. The last word may lack its end, because fieldMax or the sender has cut the subject.
var encodedWord = regexp.MustCompile(`=\?([\w.:-]+)(?:\*[\w-]*)?\?([bBqQ])\?([^?]*)(?:\?=|\??$)|=\?[\w*.:-]+\??[bBqQ]?$`)

// decodeSubject returns the value of a Subject field as one line of harmless text.
func decodeSubject(value string) string {
	var text, charset string
	var pending []byte // of adjacent words with this charset
	end := 0           // of the previous word
	for _, at := range encodedWord.FindAllStringIndex(value, -1) {
		word := encodedWord.FindStringSubmatch(value[at[0]:at[1]])
		wordCharset, encoding, encoded := word[1], word[2], word[3]
		between := value[end:at[0]]
		if strings.TrimSpace(between) == "" {
			between = "" // RFC 2047 §6.2
		}

		if between != "" || !strings.EqualFold(wordCharset, charset) {
			text += convertCharset(pending, charset) + between
			pending, charset = nil, wordCharset
		}
		pending = append(pending, decodeWord(encoding, encoded)...)
		end = at[1]
	}

	text += convertCharset(pending, charset) + value[end:]
	// Some programs send "ä" as a letter and an accent, which no search for a typed "ä" would find.
	return mail.CleanText(norm.NFC.String(text), fieldMax)
}

// decodeWord returns the bytes of an encoded word up to its first error.
func decodeWord(encoding, encoded string) (decoded []byte) {
	if strings.EqualFold(encoding, "B") {
		decoded, _ = base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded, "="))
	} else {
		decoded, _ = io.ReadAll(quotedprintable.NewReader(strings.NewReader(strings.ReplaceAll(encoded, "_", "=20"))))
	}
	return decoded
}

// convertCharset converts text to UTF-8. It reads the names of charsets as browsers and mail programs do, for example
// GB2312 as its extension GBK. Text in an unknown charset stays as it is, so that at least its ASCII can be read.
func convertCharset(text []byte, charset string) string {
	if encoding, err := htmlindex.Get(charset); err == nil {
		text, _ = encoding.NewDecoder().Bytes(text) // replaces invalid bytes, and does not fail
	}
	return string(text)
}
