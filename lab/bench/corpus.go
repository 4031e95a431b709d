package bench

// This file generates realistic test mail. Identical messages would flatter a
// mail server, since its indexes and caches would keep seeing the same sender
// and subject. The size distribution is an assumption, and isn't based on
// measurements.

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
)

// The sizes of realistic messages are log-normally distributed, with a median
// of 24 KB and a mean of 75 KB. Up to maxText bytes are text and HTML. The rest
// is an attachment of base64-encoded random bytes, standing in for an image or
// archive.
const (
	sizeMean  = 75 << 10
	sizeSigma = 1.5
	minSize   = 2500
	maxSize   = 8 << 20
	maxText   = 60 << 10
)

// testMessage is a generated message and its envelope.
type testMessage struct {
	from string
	to   []string
	text []byte // excludes the final dot, and needs no dot-stuffing

	isUntimed bool // excluded from throughput and latency results
}

// corpus holds the source text that messages are assembled from.
type corpus struct {
	words               []string // in descending order of frequency
	text, html, encoded []byte   // CRLF-terminated lines
}

// sharedCorpus returns the corpus, building it on first use. The seeds are
// fixed so that every system and run gets the same mail.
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
	for len(c.encoded) < 2*maxSize {
		_, _ = random.Read(raw) // never fails
		c.encoded = base64.StdEncoding.AppendEncode(c.encoded, raw)
		c.encoded = append(c.encoded, "\r\n"...)
	}
	return c
})

const htmlRow = "<tr><td class=3D\"row%d\" align=3D\"left\" valign=3D\"top\" style=3D\"padding:%dpx;=\r\n" +
	"font-family:Helvetica,Arial,sans-serif;font-size:%dpx;color:#333333;\">\r\n"

// appendSentence appends a line of random words.
func (c *corpus) appendSentence(text []byte, ranks *rand.Zipf) []byte {
	for start := len(text); len(text)-start < 62; {
		text = append(text, c.words[ranks.Uint64()]...)
		text = append(text, ' ')
	}
	return append(text[:len(text)-1], "\r\n"...)
}

// generate returns message n of scenario s, appending its text to buffer. The
// result is deterministic apart from the Message-ID.
func (c *corpus) generate(s Scenario, n int, buffer []byte) testMessage {
	r := rand.New(rand.NewPCG(uint64(n), 7))
	domain := fmt.Sprintf("sender%d.example", r.IntN(500))
	l := testMessage{from: c.pickWord(r) + "@" + domain}
	recipientDomain := Domain
	if s.IsRelayed() {
		l.from, recipientDomain = s.login(n)+"@"+senderDomain, customerDomain
	}
	first := r.IntN(1000)
	for i := range s.Recipients {
		l.to = append(l.to, fmt.Sprintf("user%d@%s", first+i, recipientDomain))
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

// RealMail returns the text of message n in the realistic workload. Its
// Message-ID has the form <random.n@domain>.
func RealMail(n int) []byte { return sharedCorpus().generate(realMail, n, nil).text }

// pickWord returns a random word, favoring frequent ones.
func (c *corpus) pickWord(r *rand.Rand) string {
	rank := math.Pow(float64(len(c.words)), r.Float64())
	return c.words[int(rank)-1]
}

// appendRealMail completes a message of random size by appending Received
// headers, a DKIM signature and MIME parts.
func (c *corpus) appendRealMail(text []byte, domain string, r *rand.Rand) []byte {
	size := int(sizeMean * math.Exp(sizeSigma*r.NormFloat64()-sizeSigma*sizeSigma/2))
	size = min(max(size, minSize), maxSize)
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
	readable := min(size, maxText) - len(text)
	text = append(text, "MIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=part\r\n\r\n"...)
	text = append(text, "--part\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n"...)
	text = appendLines(text, c.text, readable/5, r)
	text = append(text, "--part\r\nContent-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n"...)
	text = appendLines(text, c.html, readable*4/5, r)
	if size > maxText {
		text = append(text, "--part\r\nContent-Type: application/octet-stream\r\nContent-Transfer-Encoding: base64\r\n\r\n"...)
		text = appendLines(text, c.encoded, size-len(text), r)
	}
	return append(text, "--part--\r\n"...)
}

// appendLines appends at least n bytes of complete lines, starting at a random
// position in lines.
func appendLines(text, lines []byte, n int, r *rand.Rand) []byte {
	if n <= 0 {
		return text
	}
	from := r.IntN(len(lines) - n - 400)
	from += bytes.IndexByte(lines[from:], '\n') + 1
	to := from + n + bytes.IndexByte(lines[from+n:], '\n') + 1
	return append(text, lines[from:to]...)
}
