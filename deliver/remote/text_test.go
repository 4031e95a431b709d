package remote

import (
	"strings"
	"testing"
)

// blockCounter counts calls to Write.
type blockCounter struct {
	text   strings.Builder
	writes int
}

func (c *blockCounter) Write(b []byte) (int, error) {
	c.writes++
	return c.text.Write(b)
}

func TestTextAsSent(t *testing.T) {
	long := strings.Repeat("x", blockSize-1) // the next byte ends a block
	for name, row := range map[string]struct{ text, want string }{
		"dots":                        {".\r\n..a\r\nb.\r\n", "..\r\n...a\r\nb.\r\n"},
		"bare LF":                     {"a\n\n.\n", "a\r\n\r\n..\r\n"},
		"bare CR":                     {"a\rb\r\r\n", "a\rb\r\r\n"},
		"no end of the last line":     {"a\r\n.", "a\r\n..\r\n"},
		"CR at the end":               {"a\r", "a\r\n"},
		"CRLF in two blocks":          {long + "\r\n.\r\n", long + "\r\n..\r\n"},
		"bare CR at the end of block": {long + "\rb\r\n", long + "\rb\r\n"},
		"dot at the start of a block": {long + "x.\r\n", long + "x.\r\n"},
		"end at the end of a block":   {long + "x", long + "x\r\n"},
	} {
		var sent blockCounter
		if err := writeText(&sent, strings.NewReader(row.text)); err != nil {
			t.Fatal(err)
		}
		if got := sent.text.String(); got != row.want {
			t.Errorf("%s: got %q", name, strings.ReplaceAll(got, long, "…"))
		}
	}
}

func TestTextIsWrittenInBlocks(t *testing.T) {
	var sent blockCounter
	if err := writeText(&sent, strings.NewReader(strings.Repeat("a line\r\n", 3*blockSize/8))); err != nil {
		t.Fatal(err)
	}
	if sent.writes != 3 {
		t.Errorf("%d writes for three blocks", sent.writes)
	}
}
