package bench

// Identical messages flatter a mail server, because its indexes and caches see the same sender and subject again and
// again. This file makes up mail that resembles that of a real site. The sizes are an assumption, not a measurement.

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
)

// The sizes of real mail are log-normal, with a median of 24 KB and a mean of 75 KB. A message has text and HTML up to
// textMax. The rest is an attachment of random bytes in base64, like a picture or an archive.
const (
	sizeMean  = 75 << 10
	sizeSigma = 1.5
	sizeMin   = 2500
	sizeMax   = 8 << 20
	textMax   = 60 << 10
)

// letter is a message with its envelope.
type letter struct {
	from string
	to   []string
	text []byte // without the final dot; no line begins with a dot

	isUntimed bool // it does not count for the rate or the latency
}

// corpus has the material of all letters.
type corpus struct {
	words               []string // the most frequent ones first
	text, html, encoded []byte   // lines with CRLF
}

// sharedCorpus returns the same material in every run, so that all systems get the same mail.
var sharedCorpus = sync.OnceValue(func() *corpus {
	const alphabet = "eeeeeeettttaaaaooooiiinnnsssrrrhhlldcumfpgwybvk"
	r := rand.New(rand.NewPCG(1, 2))
	c := &corpus{}
	for rank := range 20000 {
		word := make([]byte, 2+int(math.Log(float64(rank+1))/2)+r.IntN(3))
		for i := range word {
			word[i] = alphabet[r.IntN(len(alphabet))]
		}
		c.words = append(c.words, string(word))
	}
	ranks := rand.NewZipf(r, 1.15, 2, uint64(len(c.words)-1))
	for len(c.text) < 1<<20 {
		c.text = c.appendSentence(c.text, ranks)
	}
	for len(c.html) < 2<<20 {
		c.html = fmt.Appendf(c.html, htmlRow, r.IntN(8), 4*r.IntN(6), 12+2*r.IntN(4))
		c.html = c.appendSentence(c.html, ranks)
		c.html = c.appendSentence(c.html, ranks)
		if r.IntN(3) == 0 {
			c.html = fmt.Appendf(c.html, "<a href=3D\"https://click.sender.example/%016x%016x\">=\r\n", r.Uint64(), r.Uint64())
		}
		c.html = append(c.html, "</td></tr>\r\n"...)
	}
	random := rand.NewChaCha8([32]byte{})
	raw := make([]byte, 57)
	for len(c.encoded) < 2*sizeMax {
		_, _ = random.Read(raw) // never fails
		c.encoded = base64.StdEncoding.AppendEncode(c.encoded, raw)
		c.encoded = append(c.encoded, "\r\n"...)
	}
	return c
})

const htmlRow = "<tr><td class=3D\"row%d\" align=3D\"left\" valign=3D\"top\" style=3D\"padding:%dpx;=\r\n" +
	"font-family:Helvetica,Arial,sans-serif;font-size:%dpx;color:#333333;\">\r\n"

// appendSentence appends one line of words.
func (c *corpus) appendSentence(text []byte, ranks *rand.Zipf) []byte {
	for start := len(text); len(text)-start < 62; {
		text = append(text, c.words[ranks.Uint64()]...)
		text = append(text, ' ')
	}
	return append(text[:len(text)-1], "\r\n"...)
}

// writeLetter returns letter number n of a scenario, and uses buffer for its text. Only the Message-ID differs between
// two calls with the same number.
func (c *corpus) writeLetter(s Scenario, n int, buffer []byte) letter {
	r := rand.New(rand.NewPCG(uint64(n), 7))
	domain := fmt.Sprintf("sender%d.example", r.IntN(500))
	l := letter{from: c.pickWord(r) + "@" + domain}
	first := r.IntN(1000)
	for i := range s.Recipients {
		l.to = append(l.to, fmt.Sprintf("user%d@%s", first+i, Domain))
	}
	l.text = fmt.Appendf(buffer, "Date: Thu, 01 Jan 2026 00:00:00 +0000\r\nFrom: <%s>\r\nTo: <%s>\r\n", l.from, l.to[0])
	l.text = fmt.Appendf(l.text, "Message-ID: <%016x.%d@%s>\r\nSubject:", rand.Uint64(), n, domain)
	for range 6 {
		l.text = fmt.Appendf(l.text, " %s", c.pickWord(r))
	}
	l.text = append(l.text, "\r\n"...)
	if s.Size == realSizes {
		l.text = c.appendRealMail(l.text, domain, r)
		return l
	}
	l.text = append(l.text, "\r\n"...)
	l.text = appendLines(l.text, c.encoded, s.Size-len(l.text), r)
	return l
}

// RealMail returns the text of message n of the real mail. Its Message-ID has n between a dot and the at sign.
func RealMail(n int) []byte { return sharedCorpus().writeLetter(realMail, n, nil).text }

// pickWord returns a word, and prefers frequent ones.
func (c *corpus) pickWord(r *rand.Rand) string {
	rank := math.Pow(float64(len(c.words)), r.Float64())
	return c.words[int(rank)-1]
}

// appendRealMail appends the trace fields, the signature and the MIME parts of a message of a random size.
func (c *corpus) appendRealMail(text []byte, domain string, r *rand.Rand) []byte {
	size := int(sizeMean * math.Exp(sizeSigma*r.NormFloat64()-sizeSigma*sizeSigma/2))
	size = min(max(size, sizeMin), sizeMax)
	for hop := range 3 {
		text = fmt.Appendf(text, "Received: from mx%d.%s (mx%[1]d.%[2]s [192.0.2.%d])\r\n", hop, domain, r.IntN(250))
		text = fmt.Appendf(text, "\tby mx%d.%s with ESMTPS id %X;\r\n\tThu, 01 Jan 2026 00:00:00 +0000\r\n", hop+1, domain, r.Uint64()>>20)
	}
	text = fmt.Appendf(text, "DKIM-Signature: v=1; a=rsa-sha256; c=relaxed/relaxed; d=%s; s=mail;\r\n", domain)
	text = append(text, "\th=from:to:subject:date:message-id:mime-version; b=\r\n"...)
	for range 5 {
		text = append(text, '\t')
		text = appendLines(text, c.encoded, 1, r)
	}
	readable := min(size, textMax) - len(text)
	text = append(text, "MIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=part\r\n\r\n"...)
	text = append(text, "--part\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n"...)
	text = appendLines(text, c.text, readable/5, r)
	text = append(text, "--part\r\nContent-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n"...)
	text = appendLines(text, c.html, readable*4/5, r)
	if size > textMax {
		text = append(text, "--part\r\nContent-Type: application/octet-stream\r\nContent-Transfer-Encoding: base64\r\n\r\n"...)
		text = appendLines(text, c.encoded, size-len(text), r)
	}
	return append(text, "--part--\r\n"...)
}

// appendLines appends at least n bytes of whole lines, from a random place in lines.
func appendLines(text, lines []byte, n int, r *rand.Rand) []byte {
	if n <= 0 {
		return text
	}
	from := r.IntN(len(lines) - n - 400)
	from += bytes.IndexByte(lines[from:], '\n') + 1
	to := from + n + bytes.IndexByte(lines[from+n:], '\n') + 1
	return append(text, lines[from:to]...)
}
