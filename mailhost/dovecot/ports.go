package dovecot

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"mailraft/mailhost/sshlink"
)

// ListOpenPorts returns the TCP ports that other hosts can reach, sorted. They
// can only reach those in opened because of our settings, while shared holds
// the site's own listeners that we use instead of adding ours. listen is the
// value to assume for Dovecot's top-level listen setting.
func (s *Setup) ListOpenPorts(listen string) (opened, shared []int) {
	add := func(ports *[]int, port int, addrs string) {
		if port != 0 && !onlyLoopback.MatchString(addrs) {
			*ports = append(*ports, port)
		}
	}
	addressesOf := func(l setting) string { return strings.Join(s.listenAddresses(l, listen), " ") }

	for service, port := range map[string]int{"lmtp": s.LMTPPort, "doveadm": s.DoveadmPort} {
		if l, isSites := s.site.findWithValue("service "+service+"/inet_listener*/port", strconv.Itoa(port)); !isSites {
			add(&opened, port, cmp.Or(s.Listen, addressesOf(setting{sections: []string{"service " + service, "inet_listener mailraft"}})))
		} else if service != "lmtp" || s.site.serves("lmtp") {
			add(&shared, port, addressesOf(l))
		}
	}
	if s.isPair() {
		add(&opened, sshlink.Port{Number: s.DoveadmPort}.LinkNumber(), cmp.Or(s.Listen, listen))
	}

	// Enabling LMTP also starts any listeners that the site has defined for it.
	if !s.site.serves("lmtp") {
		for _, l := range s.site.find("service lmtp/inet_listener*/port") {
			port, _ := strconv.Atoi(l.value) // validated by doveconf
			add(&opened, port, addressesOf(l))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(opened))), slices.Sorted(slices.Values(shared))
}

// IsFirstRun reports whether there was no earlier setup.
func (s *Setup) IsFirstRun() bool { return s.isFirstRun }
