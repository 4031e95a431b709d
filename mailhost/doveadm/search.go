package doveadm

import (
	"bytes"
	"context"
)

// A user decides how long the header fields of her mail are. So a search through them must not keep the output in memory.

// findPrefix runs a command with FindsPrefix.
func (s Server) findPrefix(ctx context.Context, c Command) *Outcome {
	// The doveadm server ends each value with a tab, and escapes the tabs within.
	if s.pool != nil && s.pool.isPreferred {
		values := &searcher{wanted: []byte("\t" + c.FindsPrefix), tail: []byte("\t")}
		c.sink = values
		if o := s.pool.execute(ctx, c); o != nil {
			return values.complete(o)
		}
	}

	// The program prints JSON, in which no value can imitate the start of the next one, because its quotes are escaped.
	rows := &searcher{wanted: []byte(`{"` + c.Columns + `":"` + c.FindsPrefix)}
	c.sink = rows
	return rows.complete(s.startProgram(ctx, c))
}

// searcher looks for a text in all that is written to it, and keeps only as much as may be the start of that text.
type searcher struct {
	wanted, tail []byte
	isFound      bool
}

// complete gives an outcome its output, which is empty unless the text was found.
func (s *searcher) complete(o *Outcome) *Outcome {
	if o.Output = nil; s.isFound {
		o.Output = s.wanted
	}
	return o
}

// Write implements io.Writer.
func (s *searcher) Write(data []byte) (int, error) {
	text := append(s.tail, data...)
	s.isFound = s.isFound || bytes.Contains(text, s.wanted)
	s.tail = bytes.Clone(text[max(len(text)-len(s.wanted), 0):])
	return len(data), nil
}
