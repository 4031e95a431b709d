package dovecot

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/sshlink"
)

// ListOpenedPorts returns the sorted TCP ports that other hosts can only reach
// because of our settings. listen is the value to assume for Dovecot's
// top-level listen setting.
func (s *Setup) ListOpenedPorts(listen string) (ports []int) {
	add := func(port int, addrs string) {
		if port != 0 && !onlyLoopback.MatchString(addrs) {
			ports = append(ports, port)
		}
	}
	addressesOf := func(l setting) string { return strings.Join(s.listenAddresses(l, listen), " ") }

	for service, port := range map[string]int{"lmtp": s.LMTPPort, "doveadm": s.DoveadmPort} {
		if _, isSites := s.site.findWithValue("service "+service+"/inet_listener*/port", strconv.Itoa(port)); !isSites {
			add(port, cmp.Or(s.Listen, addressesOf(setting{sections: []string{"service " + service, "inet_listener mailraft"}})))
		}
	}
	if s.isPair() {
		add(sshlink.Port{Number: s.DoveadmPort}.LinkNumber(), cmp.Or(s.Listen, listen))
	}

	// Enabling LMTP also starts any listeners that the site has defined for it.
	if !s.site.serves("lmtp") {
		for _, l := range s.site.find("service lmtp/inet_listener*/port") {
			port, _ := strconv.Atoi(l.value) // validated by doveconf
			add(port, addressesOf(l))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(ports)))
}

// IsFirstRun reports whether there was no earlier setup.
func (s *Setup) IsFirstRun() bool { return s.isFirstRun }
