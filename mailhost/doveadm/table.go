package doveadm

import (
	"fmt"
	"strings"
)

// Users control the size of their messages' headers and keywords, and the
// replication service holds whole listings in memory. So that one user can't
// exhaust it, a table's size is limited in proportion to its number of rows.

const (
	// maxHeaderSize is the length, in bytes of doveadm's output, at which the
	// value of a column such as "hdr.subject" is truncated. A stamp fits with
	// room to spare.
	maxHeaderSize = 256
	headerPrefix  = "hdr."

	// A command fails once its table exceeds baseTableSize plus maxRowSize for
	// each row. An ordinary row takes about 300 bytes.
	baseTableSize, maxRowSize = 4 << 20, 2 << 10
)

// tooLarge returns the Outcome of a command whose table exceeded the limit.
func tooLarge(c Command) *Outcome {
	const advice = `look for messages with too many keywords, and run "doveadm flags remove" on them`
	return &Outcome{Failure: fmt.Sprintf("the output of doveadm %s is too large; %s", c.Name, advice), ExitCode: -1}
}

// tableWriter buffers a command's output, and applies the limits as it arrives.
// If there are no columns, the output isn't a table and is kept as it is, up to
// limit.
type tableWriter struct {
	columns []string
	isJSON  bool // from the doveadm program, rather than tab-separated values from a connection
	limit   int  // see Command.MaxOutput

	text       []byte
	values     int  // number of complete values in text
	start      int  // offset in text of the current value
	isTooLarge bool // the output is being discarded

	inString bool // inside a JSON string
	escape   int  // number of bytes left in a JSON escape sequence
	isCut    bool // the current value has been truncated
}

// Write never fails, because doveadm would log an error about the broken pipe.
func (w *tableWriter) Write(data []byte) (int, error) {
	switch {
	case w.isTooLarge:
		return len(data), nil
	case w.limit > 0:
		w.text = append(w.text, data[:min(len(data), w.limit-len(w.text))]...)
		return len(data), nil
	case len(w.columns) == 0:
		w.text = append(w.text, data...)
		return len(data), nil
	}

	for _, b := range data {
		if w.isJSON {
			w.addJSON(b)
		} else {
			w.addTabSeparated(b)
		}
	}
	if len(w.text) > baseTableSize+w.values/len(w.columns)*maxRowSize {
		w.text, w.isTooLarge = nil, true
	}
	return len(data), nil
}

func (w *tableWriter) isValueFull() bool {
	return len(w.text)-w.start >= maxHeaderSize && strings.HasPrefix(w.columns[w.values%len(w.columns)], headerPrefix)
}

func (w *tableWriter) addTabSeparated(b byte) {
	switch {
	case b == '\t':
		w.text = append(w.text, b)
		w.values, w.start = w.values+1, len(w.text)
	case !w.isValueFull():
		w.text = append(w.text, b)
	}
}

// addJSON adds the next byte of text such as [{"uid":"1","flags":""}]. It never
// cuts a value within an escape sequence.
func (w *tableWriter) addJSON(b byte) {
	switch {
	case !w.inString:
		w.inString, w.start = b == '"', len(w.text)+1
		if b == ',' { // follows every value but the table's last
			w.values++
		}
	case w.escape > 0:
		w.escape--
		if b == 'u' { // not a hexadecimal digit, so it follows the backslash
			w.escape = len("0000")
		}
	case b == '"':
		w.inString, w.isCut = false, false
	default:
		w.isCut = w.isValueFull()
		if b == '\\' {
			w.escape = 1
		}
	}

	if !w.isCut {
		w.text = append(w.text, b)
	}
}
