package directory

import (
	"slices"
	"strings"
	"testing"
)

func TestNextHopEditsAreValidated(t *testing.T) {
	remove := func(names ...string) NextHop { return NextHop{Address: "smtp://hop.example", RemoveHeaders: names} }
	add := func(fields ...string) NextHop { return NextHop{Address: "mx:", AddHeaders: fields} }
	sign := func(addr Addr, domains ...string) NextHop { return NextHop{Address: addr, DKIM: domains} }
	longest := "X-A: " + strings.Repeat("z", 993)

	for want, hops := range map[string][]NextHop{ // by part of the error
		"":                  {remove("received", "Contents"), add("X-A:b", "X-A: c: d", longest), sign("mx:a.example", "Example.org")},
		"one header field":  {remove(""), remove("X-*"), remove("Received:"), remove("A,B"), remove("X-ä"), add(": b"), add("From : a@b")},
		"NAME: VALUE":       {add("X-A"), add("X-A: "), add("X-A: b\r\nBcc: c"), add("X-A: ä"), add(longest + "z")},
		"cannot be changed": {remove("FROM"), remove("Content-Type"), add("from: a@b"), add("Mime-Version: 1.0")},
		"mail loops":        {add("received: by a")},
		"at most 20":        {remove(slices.Repeat([]string{"A"}, 21)...), add(slices.Repeat([]string{"A: b"}, 21)...)},
		"not a domain":      {sign("mx:", ""), sign("mx:", "org"), sign("mx:", "@example.org"), sign("mx:", "*.example.org")},
		"relayed mail":      {sign("lmtp://mbx:24", "example.org"), sign("lmtps://mbx:24", "example.org")},
	} {
		for _, hop := range hops {
			if err := hop.Validate(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%.80s: got error %v, want %q", hop.Settings(), err, want)
			}
		}
	}
}
