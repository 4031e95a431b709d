package remote

import (
	"bufio"
	"bytes"
	"io"
	"sync"
)

// This file implements dot-stuffing and line ending conversion. textproto's
// DotWriter does the same, but works a byte at a time and makes a system call
// every 4 KiB. We process whole lines and write larger blocks.

const blockSize = 64 << 10

var textBuffers = sync.Pool{New: func() any {
	return bufio.NewReadWriter(bufio.NewReaderSize(nil, blockSize), bufio.NewWriterSize(nil, blockSize))
}}

// writeText copies message to the server, ending each line with CRLF and
// doubling any leading dot (RFC 5321 §4.5.2). It doesn't write the final dot.
func writeText(to io.Writer, message io.Reader) error {
	b := textBuffers.Get().(*bufio.ReadWriter)
	defer textBuffers.Put(b)
	b.Reader.Reset(message)
	b.Writer.Reset(to)

	previous := byte('\n') // last byte of the message written so far; '\n' at the start of a line
	for {
		part, err := b.ReadSlice('\n') // a line, or one block of a very long line
		isEnd := err == io.EOF
		if err != nil && !isEnd && err != bufio.ErrBufferFull {
			return err
		}
		// Stop at the end of the input, unless the last line still needs its CRLF.
		if len(part) == 0 && previous == '\n' {
			return b.Flush()
		}

		text, endsLine := bytes.CutSuffix(part, []byte("\n"))
		if previous == '\n' && bytes.HasPrefix(text, []byte(".")) {
			_ = b.WriteByte('.') // errors are sticky, so the next Write or Flush reports them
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
