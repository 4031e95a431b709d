package mail

import "testing"

func TestLargestClientsAreDeferredFirstWhenSpaceIsLow(t *testing.T) {
	for _, c := range []struct {
		name         string
		kind         ClientKind
		free, stored int64
		want         bool
	}{
		{"a large stranger while space is not short", UntrustedClient, 400, 9000, false},
		{"a large stranger while the free space is unknown", UntrustedClient, -1, 9000, false},
		{"a large stranger", UntrustedClient, 399, 250, true},
		{"a smaller stranger", UntrustedClient, 399, 249, false},
		{"a new stranger above the reserve", UntrustedClient, 150, 0, false},
		{"a new stranger in the reserve", UntrustedClient, 149, 0, true},
		{"a small user in the reserve", UserClient, 149, 10, false},
		{"a large user", UserClient, 399, 300, true},
		{"a large gateway in the reserve", TrustedClient, 101, 9000, false},
	} {
		space := Space{Free: c.free, Min: 100, Medium: 200}
		if got := space.ShouldDefer(Client{Kind: c.kind}, c.stored); got != c.want {
			t.Errorf("%s: deferred is %t, want %t", c.name, got, c.want)
		}
	}
}
