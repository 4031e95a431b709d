//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// These tests replicate messages whose content is awkward for "doveadm fetch".

// The second delivery has a longer stamp, so different characters straddle
// doveadm's read buffer.
func TestDovecotSyncRemovesDuplicatesWithUTF8Bodies(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"maildir", "mdbox"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			a, b := startSyncPair(t, dovecotSite{format: format})
			a.save("INBOX", 0, firstDelivery, "\ntext\n")
			a.mustSync(b)

			russian, chinese := strings.Repeat("привет мир привет мир\n", 2000), strings.Repeat("你好世界你好世界\n", 2000)
			for n, bodies := range [][2]string{{russian, russian}, {chinese, chinese}, {russian + "я\n", russian + "ю\n"}} {
				a.save("INBOX", n+1, firstDelivery, "\n"+bodies[0])
				b.save("INBOX", n+1, secondDelivery, "\n"+bodies[1])
			}
			b.markUsed()
			a.mustSync(b)
			a.expectVisible("0 INBOX", "1 INBOX", "2 INBOX", "3 INBOX", "3 INBOX")
		})
	}
}

// Unless they're truncated, these headers exceed the limit on a listing's size.
// The topmost stamp must still be recognized.
func TestDovecotSyncCopiesMailWithHugeStampHeaders(t *testing.T) {
	t.Parallel()
	a, b := startSyncPair(t, dovecotSite{})
	a.save("INBOX", 0, firstDelivery, "\ntext\n")
	a.mustSync(b)

	rest := strings.Repeat("X-Mailraft-Id: "+strings.Repeat("\x02", 980)+"\n", 200) + "\ntext\n"
	want := []string{"0 INBOX"}
	for n := 1; n <= 6; n++ {
		a.save("INBOX", n, firstDelivery, rest)
		want = append(want, fmt.Sprint(n, " INBOX"))
	}
	a.save("INBOX", 1, secondDelivery, rest)
	for range 2 {
		a.mustSync(b)
	}
	b.expectVisible(want...)
}
