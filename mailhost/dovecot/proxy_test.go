package dovecot

import (
	"testing"
)

func TestCleartextExceptionDoesNotBlockAConnectedServer(t *testing.T) {
	const trusted = "login_trusted_networks = 192.0.2.80\n"
	s := &Setup{Layout: Layout{Version: "2.4"}, site: parseSettings(trusted + "ssl = yes"), current: parseSettings(trusted + "ssl = required")}
	if err := s.CheckCleartextLogins(); err != nil {
		t.Error(err)
	}
}
