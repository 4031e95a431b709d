package dovecot

import (
	"fmt"
	"slices"
	"testing"
)

func TestPostponedScriptsKeepTheirLMTPPrecedence(t *testing.T) {
	const config = `
sieve_script spam {
  precedence = 0
}
protocol lmtp {
  sieve_script spam {
    precedence = %s
  }
}
`
	for forLMTP, want := range map[string]string{"5": "6", "unlimited": "unlimited"} {
		a := configAdditions{Setup: &Setup{site: parseSettings(fmt.Sprintf(config, forLMTP))}}
		a.postponeScripts()

		if !slices.Equal(a.LaterScripts, []laterScript{{Name: "spam", Value: "1"}, {Name: "spam", Value: want}}) {
			t.Errorf("precedence %s for LMTP: got %v, want %s last", forLMTP, a.LaterScripts, want)
		}
	}
}
