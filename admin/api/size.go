package api

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
)

// A member plans a whole request in memory. These limits keep one with 1 GiB
// from running short, which would make it refuse mail.
const (
	// MaxBody is the maximum size of a JSON request in bytes.
	MaxBody = 64 << 20
	// MaxEntries is the maximum number of entries in all of a request's lists. In
	// an import, each mailbox, alias, group and group member is one.
	MaxEntries = 500_000
	// MaxObjects is how many of those can be objects, such as mailboxes and
	// groups, which need more memory than a name.
	MaxObjects = 200_000
)

// ErrTooManyEntries reports a file or request that exceeds [MaxEntries] or [MaxObjects].
var ErrTooManyEntries = errors.New("too many entries: the limit is 200,000 mailboxes and groups, and 500,000 addresses or IDs in total; " +
	"split them into several files or requests, and give each address list its own file name or --source")

// BodyTooLarge returns the problem for a request of more than limit bytes.
func BodyTooLarge(limit int64) *Problem {
	return BadRequestf("the request is too large: the limit is %d MiB; split it into several files or requests", limit>>20)
}

// hasTooManyEntries reports whether the JSON in data exceeds [MaxEntries] or
// [MaxObjects], without decoding it. It leaves syntax errors to the caller.
func hasTooManyEntries(data []byte) bool {
	d := jsontext.NewDecoder(bytes.NewBuffer(data))
	for entries, objects := 0, 0; entries <= MaxEntries && objects <= MaxObjects; {
		parent, length := d.StackIndex(d.StackDepth())
		token, err := d.ReadToken()
		switch {
		case err != nil:
			return false
		case parent == '[' && token.Kind() != ']':
			entries++
			if token.Kind() == '{' {
				objects++
			}
		// In an export, "sources" repeats the aliases. Counting it could make
		// a list that we imported too large to restore.
		case parent == '{' && length%2 == 0 && token.String() == "sources":
			_ = d.SkipValue() // the next read fails too
		}
	}
	return true
}
