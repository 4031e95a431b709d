package hosttest

import "testing"

func TestEmptyPostfixParameterExpandsToNothing(t *testing.T) {
	h := &Host{t: t, Outputs: map[string]string{"postconf -x": "relayhost =\nmyhostname = mx1\n"}}
	if got := h.expand("$myhostname[$relayhost]"); got != "mx1[]" {
		t.Errorf("got %q, want mx1[]", got)
	}
}
