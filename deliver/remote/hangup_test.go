package remote

import "testing"

func TestServerIsDownOnlyIfItHangsUpOnOthersToo(t *testing.T) {
	const a, b, c, postmaster = "a@x.test", "b@x.test", "c@x.test", "postmaster@x.test"
	for name, row := range map[string]struct {
		delivered string // the recipient of an earlier message, if any
		broken    []string
		want      string // results for a, b and c
	}{
		"one user":                     {"", []string{a}, "451 250 250"},
		"the user of the last message": {a, []string{a}, "451 250 250"},
		"most users":                   {c, []string{a, b, postmaster}, "451 451 250"},
		"all real users":               {c, []string{a, b, c}, "451d 451d 451d"},
		"all addresses":                {"", []string{a, b, c, postmaster}, "451d 451d 451d"},
	} {
		withAndWithoutPipelining(t, name, func(t *testing.T, pipelining bool) {
			f := &fakeServer{lmtp: true, pipelining: pipelining}
			tr, addr := newTransport(t), "lmtp://"+f.listen(t)
			if row.delivered != "" {
				wantResults(t, send(t, tr, newAttempt(addr, row.delivered)), "250")
			}

			s := script{}
			for _, to := range row.broken {
				s["RCPT "+to] = hangUp
			}
			f.setScript(s)
			wantResults(t, send(t, tr, newAttempt(addr, a, b, c)), row.want)
		})
	}
}
