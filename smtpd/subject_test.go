package smtpd

import (
	"encoding/base64"
	"strings"
	"testing"
	"unicode/utf8"

	"mailraft/internal/mail"
)

func readSubject(value string) string {
	var h headerParser
	h.feed([]byte("Subject: " + value + "\r\n\r\n"))
	h.finish()
	return h.fields.Subject
}

func TestSubjectsAreDecoded(t *testing.T) {
	for _, c := range []struct{ name, value, want string }{
		{"plain", "Is 1+1=? or a_b", "Is 1+1=? or a_b"},
		{"raw UTF-8", "Grüße", "Grüße"},
		{"between plain words", "Re: =?UTF-8?Q?Gr=c3=bc=C3=9Fe_aus?= Rom", "Re: Grüße aus Rom"},
		{"KOI8-R", "=?koi8-r?B?896j1A==?=", "Счёт"},
		{"GB2312", "=?gb2312?B?t6LGsQ==?=", "发票"},
		{"Big5", "=?big5?B?pKSk5Q==?=", "中文"},
		{"Korean, as Outlook names it", "=?ks_c_5601-1987?B?x9Gx2w==?=", "한글"},
		{"ISO-2022-JP in two lines", "=?ISO-2022-JP?B?GyRCRnxLXBsoQg==?=\r\n =?ISO-2022-JP?B?GyRCOGwbKEI=?=", "日本語"},
		{"windows-1252", "=?windows-1252?Q?5_=80?=", "5 €"},
		{"windows-1252 that is called Latin-1", "=?iso-8859-1?Q?5_=80?=", "5 €"},
		{"two charsets", "=?iso-8859-1?Q?=E4_?= =?koi8-r?Q?=F3?=", "ä С"},
		{"text between words", "=?utf-8?Q?a?= and =?utf-8?Q?b?=", "a and b"},
		{"a character in two words", "=?gb2312?Q?=B7?= =?GB2312?Q?=A2?=", "发"},
		{"a language", "=?utf-8*de?Q?M=C3=A4rz?=", "März"},
		{"a separate accent", "=?utf-8?Q?Ma=CC=88rz?=", "März"},
		{"no padding", "=?utf-8?B?TcOkcno?=", "März"},
		{"an unknown charset", "=?x-unknown?Q?M=E4rz?=", "M?rz"},
		{"cut in base64", "=?utf-8?B?TcOkcnogM", "März"},
		{"cut in an escape", "=?utf-8?Q?M=C3=A4rz=", "März"},
		{"cut in the end of a word", "=?utf-8?Q?M=C3=A4rz?", "März"},
		{"cut in the charset", "=?utf-8?Q?M=C3=A4rz?= =?ut", "März"},
		{"a forged line", "=?utf-8?Q?a=0D=0ABcc:_b?=", "a Bcc: b"},
		{"controls of terminals", "=?utf-8?Q?a=1B[2J=C2=9Bb=00?=", "a [2J b"},
		{"a change of direction", "=?utf-8?Q?a=E2=80=AEfdp.exe?=", "a fdp.exe"},
	} {
		if got := readSubject(c.value); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestLongSubjectIsReadableWhereverItIsTruncated(t *testing.T) {
	word := "=?utf-8?B?" + base64.StdEncoding.EncodeToString([]byte("請求書")) + "?=\r\n "
	for shift := range len(word) {
		got := readSubject(strings.Repeat("x", shift) + " " + strings.Repeat(word, 60))
		if rest := strings.Trim(got, "x 請求書\uFFFD"); len(rest) > len(" =?") || !strings.Contains(got, "請求書請求書") {
			t.Errorf("after %d other characters: %q", shift, got)
		}
	}
}

func FuzzSubject(f *testing.F) {
	f.Add("=?utf-16?B?2AA=?= =?iso-2022-jp?Q?=1B$B?= \xff")
	f.Add("=?tis-620?Q?" + strings.Repeat("\xa1", maxFieldLength)) // each byte becomes three
	f.Fuzz(func(t *testing.T, value string) {
		got := decodeSubject(value)
		if len(got) > maxFieldLength || !utf8.ValidString(got) || strings.ContainsFunc(got, mail.IsControl) {
			t.Errorf("%q isn't safe to display", got)
		}
	})
}
