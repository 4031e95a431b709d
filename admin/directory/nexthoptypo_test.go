package directory

import (
	"testing"

	"mailraft/admin/api"
	"mailraft/internal/directory"
)

func TestLosesSettings(t *testing.T) {
	login := func(address directory.Addr) api.NextHop { return api.NextHop{Address: address, Credential: "out"} }
	verified := api.NextHop{Address: "smtp://out:587", TLS: directory.TLSVerified}
	for _, c := range []struct {
		key               string
		hop               api.NextHop
		isReplacing, want bool
	}{
		{key: "smtp://out:25", hop: login("smtp://OUT:587"), want: true},
		{key: "smtp://out.:587", hop: login("smtp://out:587"), want: true},
		{key: "smtp://out:465", hop: login("smtps://out"), want: true},
		{key: "smtps://out:465", hop: login("smtp://out:587"), want: true},
		{key: "smtp://out:25#News", hop: login("smtp://out#news"), want: true},
		{key: "smtp://out:25", hop: verified, want: true},
		{key: "smtps://out:465", hop: verified}, // verifies the certificate too
		{key: "smtp://out:25", hop: api.NextHop{Address: "smtp://out:587", Rate: "1/1s"}},
		{key: "smtp://other:587", hop: login("smtp://out:587"), isReplacing: true},
		{key: "smtp://out:25", hop: login("lmtps://out:24")},
		{key: "smtp://127.0.0.1:925", hop: login("smtp://127.0.0.1:587")},
		{key: "smtp://[::1]:925", hop: login("smtp://[::1]:587")},
		{key: "smtp://localhost:925", hop: login("smtp://localhost:587"), isReplacing: true, want: true},
		{key: "smtp://127.0.0.1:587#a", hop: login("smtp://127.0.0.1:587"), want: true},
		{key: "mx:a.test", hop: api.NextHop{Address: "mx:", TLS: directory.TLSVerified}},
		{key: "", hop: login("smtp://out:587"), isReplacing: true},
	} {
		if got := losesSettings(directory.Addr(c.key), c.hop, c.isReplacing); got != c.want {
			t.Errorf("%q compared with %+v: got %t, want %t", c.key, c.hop, got, c.want)
		}
	}
}
