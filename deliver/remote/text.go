package remote

import (
	"bufio"
	"bytes"
	"io"
	"sync"
)

// The text of a message needs small changes on its way to a server. The writer of net/textproto makes them byte by
// byte, and with a system call for each 4 KiB. This file makes them by lines, and writes in blocks.

const blockSize = 64 << 10

var textBuffers = sync.Pool{New: func() any {
	return bufio.NewReadWriter(bufio.NewReaderSize(nil, blockSize), bufio.NewWriterSize(nil, blockSize))
}}

// writeText writes a message without the final dot. It ends each line with CRLF, and doubles a dot at the beginning of
// a line (RFC 5321 §4.5.2).
func writeText(to io.Writer, message io.Reader) error {
	b := textBuffers.Get().(*bufio.ReadWriter)
	defer textBuffers.Put(b)
	b.Reader.Reset(message)
	b.Writer.Reset(to)

	previous := byte('\n') // the last byte that was written
	for {
		part, err := b.ReadSlice('\n') // a line, or a block of a longer line
		isEnd := err == io.EOF
		if err != nil && !isEnd && err != bufio.ErrBufferFull {
			return err
		}
		if len(part) == 0 && previous == '\n' {
			return b.Flush()
		}

		text, endsLine := bytes.CutSuffix(part, []byte("\n"))
		if previous == '\n' && bytes.HasPrefix(text, []byte(".")) {
			_ = b.WriteByte('.') // after an error, each further Write and Flush returns it
		}
		if _, err := b.Write(text); err != nil {
			return err
		}
		if len(text) > 0 {
			previous = text[len(text)-1]
		}

		if endsLine || isEnd {
			if previous != '\r' {
				_ = b.WriteByte('\r')
			}
			_ = b.WriteByte('\n')
			previous = '\n'
		}
	}
}
