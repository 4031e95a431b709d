package fsm

import (
	"fmt"
	"math"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
)

// mailCounts records mail counts. AT is the time since the script started.
// Additional rows get consecutive nonces.
//
//	mail-counts AT nonce=N accepted=N rows=N
func (s *script) mailCounts(a args) string {
	var c command.MailCounts
	for i := range s.int(a.get("rows", "1")) {
		c.Counts = append(c.Counts, tables.MailCount{
			Minute:   begin.Add(s.span(a.word(0))),
			Nonce:    uint32(s.int(a.get("nonce", "0")) + i),
			Accepted: uint64(s.int(a.get("accepted", "1"))),
		})
	}
	return s.apply(command.KindMailCounts, c)
}

func (s *script) dumpMailCounts(v *tables.View, _ args) string {
	var rows, accepted uint64
	for count := range v.MailCounts(0, math.MaxInt64) {
		rows++
		accepted += count.Accepted
	}
	return fmt.Sprintf("rows=%d accepted=%d", rows, accepted)
}
