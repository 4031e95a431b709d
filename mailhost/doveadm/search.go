package doveadm

import (
	"bytes"
	"context"
	"strings"
)

// This file implements Command.FindsPrefix and Command.FindsText, which
// mailbox.Client.HasStamp uses on mail headers. Users control the size of those,
// so we search doveadm's output as it streams in rather than buffering it.

// findPrefix runs a command that has FindsPrefix set.
func (s Server) findPrefix(ctx context.Context, c Command) *Outcome {
	// Dovecot's doveadm server terminates each value with a tab and escapes any
	// tabs inside it, so a tab always marks the start of the next value. The
	// doveadm program prints each row as {"A":"NUMBER","B":"TEXT"}. Quotes
	// inside values are escaped, so a value can't forge another row.
	_, column, _ := strings.Cut(c.Columns, " ")
	return s.search(ctx, c, "\t"+c.FindsPrefix, `","`+column+`":"`+c.FindsPrefix)
}

// findText runs a command that has FindsText set.
func (s Server) findText(ctx context.Context, c Command) *Outcome {
	o := s.search(ctx, c, c.FindsText, c.FindsText)
	if o.Output != nil {
		o.Output = []byte(c.FindsText)
	}
	return o
}

// search runs c and looks for a text in its output: fromServer if it runs on
// Dovecot's doveadm server, and otherwise fromProgram. The Outcome's Output is
// the searcher's number.
func (s Server) search(ctx context.Context, c Command, fromServer, fromProgram string) *Outcome {
	if s.pool != nil && s.pool.isPreferred {
		values := &searcher{wanted: []byte(fromServer)}
		c.outputWriter = values
		if o := s.pool.tryExecute(ctx, c); o != nil {
			return values.setOutput(o)
		}
	}

	rows := &searcher{wanted: []byte(fromProgram)}
	c.outputWriter = rows
	return rows.setOutput(s.runProcess(ctx, c))
}

// searcher is an io.Writer that looks for wanted in a stream, and records the
// number in front of its first occurrence. It retains only the last few bytes,
// in tail, to detect a match that spans writes.
type searcher struct {
	wanted, tail []byte
	number       []byte // nil until there is a match
}

// maxDigits is the length of the longest number, a 32-bit UID.
const maxDigits = 10

// setOutput replaces o.Output with s.number, and returns o.
func (s *searcher) setOutput(o *Outcome) *Outcome {
	o.Output = s.number
	return o
}

func (s *searcher) Write(data []byte) (int, error) {
	text := append(s.tail, data...)
	if before, _, isFound := bytes.Cut(text, s.wanted); isFound && s.number == nil {
		s.number = before[len(bytes.TrimRight(before, "0123456789")):]
	}
	s.tail = bytes.Clone(text[max(len(text)-len(s.wanted)-maxDigits, 0):])
	return len(data), nil
}
