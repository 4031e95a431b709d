package doveadm

import (
	"bytes"
	"context"
)

// This file implements Command.FindsPrefix, which checks whether any value in a
// command's output starts with a given prefix. It's used to search message
// headers. Users control the size of those, so we search doveadm's output as it
// streams in rather than buffering it.

// findPrefix runs a command that has FindsPrefix set. Its Columns must name a
// single column, and the prefix must not contain characters that need escaping.
// The Outcome's Output is non-empty only if a value matched.
func (s Server) findPrefix(ctx context.Context, c Command) *Outcome {
	// If s came from PreferConnections, use Dovecot's doveadm server. It
	// terminates each value with a tab and escapes any tabs inside it, so a tab
	// always marks the start of the next value. The first value has no tab
	// before it, so we supply one in tail.
	if s.pool != nil && s.pool.isPreferred {
		values := &searcher{wanted: []byte("\t" + c.FindsPrefix), tail: []byte("\t")}
		c.outputWriter = values
		if o := s.pool.tryExecute(ctx, c); o != nil {
			return values.setOutput(o)
		}
	}

	// Otherwise, or if tryExecute returned nil because it couldn't connect, run
	// the doveadm program, which prints each row as {"COLUMN":"VALUE"}. Quotes
	// inside values are escaped, so a value can't forge the start of another
	// row.
	rows := &searcher{wanted: []byte(`{"` + c.Columns + `":"` + c.FindsPrefix)}
	c.outputWriter = rows
	return rows.setOutput(s.runProcess(ctx, c))
}

// searcher is an io.Writer that looks for wanted in a stream. It retains only
// the last few bytes, in tail, to detect a match that spans writes.
type searcher struct {
	wanted, tail []byte
	isFound      bool
}

// setOutput replaces o.Output with the search text if it was found, or nil if
// not, and returns o.
func (s *searcher) setOutput(o *Outcome) *Outcome {
	if o.Output = nil; s.isFound {
		o.Output = s.wanted
	}
	return o
}

func (s *searcher) Write(data []byte) (int, error) {
	text := append(s.tail, data...)
	s.isFound = s.isFound || bytes.Contains(text, s.wanted)
	s.tail = bytes.Clone(text[max(len(text)-len(s.wanted), 0):])
	return len(data), nil
}
