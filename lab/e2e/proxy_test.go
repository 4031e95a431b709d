//go:build e2e

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"mailraft/cmd/mailraft/loopback"
)

// HAProxy passes the client address to a member, with both versions of the PROXY protocol.
func TestBehindHAProxy(t *testing.T) {
	t.Parallel()
	listen := freePort(t)
	b := startWithOptions(t, loopback.Options{Params: slowTakeover, EditConfig: func(i int, text string) string {
		if i > 0 {
			return text
		}
		return text + fmt.Sprintf("\n[[smtp.listener]]\nlisten = %q\nrole = \"mx\"\nproxy-from = [\"127.0.0.1\"]\n", listen)
	}})
	ports := map[string]string{"send-proxy": freePort(t), "send-proxy-v2": freePort(t)}
	conf := "defaults\n  mode tcp\n  timeout connect 10s\n  timeout client 1m\n  timeout server 1m\n"
	for option, addr := range ports {
		conf += fmt.Sprintf("listen %s\n  bind %s\n  server m1 %s %s\n", option, addr, listen, option)
	}
	startHAProxy(t, t.TempDir(), conf)
	for version, addr := range ports {
		b.eventually("HAProxy accepts connections", func() error {
			if readBanner(addr) == "" {
				return errNotYet
			}
			return nil
		})
		out := runCommand(t, "swaks", "--server", addr, "--local-interface", "127.0.0.9", "--pipeline", "--from", "s@example.org", "--to", version+"@example.test")
		if !strings.Contains(out, "queued as ") {
			t.Errorf("%s: %s", version, out)
		}
		if text := b.awaitMessage(version); !strings.Contains(text, "([127.0.0.9])") {
			t.Errorf("%s: the client address is missing in\n%s", version, text)
		}
	}
}
