package mailhost

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"

	"mailraft/mailhost/doveadm"
)

// LMTP, the member's SMTP and Dovecot's moved ports trust their clients. This file keeps all other clients away from them.

// checkFirewall returns all obstacles to protect. It changes nothing, and needs no member.
func (h *host) checkFirewall() error {
	if _, err := exec.LookPath("nft"); err != nil {
		return fmt.Errorf("%w; on Debian, run: apt install nftables", err)
	}
	return nil
}

// protect closes the ports that ask for no password, or that believe a PROXY header, to all hosts but the members.
func (h *host) protect() error {
	if err := h.checkFirewall(); err != nil {
		return err
	}
	if len(h.status.Members) < 3 && len(h.saved.Servers) == 0 {
		return errors.New("the other server and the witness must join first, because the firewall needs their addresses")
	}
	if len(h.Allow) > 0 {
		h.saved.Allow = h.Allow
	}
	h.Allowed = slices.Clone(h.saved.Allow)
	for _, s := range h.saved.Servers { // a server may not have joined yet
		h.Allowed = append(h.Allowed, s.Addr)
	}
	for _, m := range h.status.Members {
		name, _, _ := net.SplitHostPort(m.Address)
		addrs, err := net.DefaultResolver.LookupHost(h.ctx, name)
		if err != nil {
			return fmt.Errorf("find the address of %s: %w", m.Name, err)
		}
		h.Allowed = append(h.Allowed, addrs...)
	}
	pair := doveadm.Port{Number: cmp.Or(h.setup.DoveadmPort, usualDoveadmPort)}
	closed := []int{h.setup.LMTPPort, pair.Number, pair.Number + 1, pair.LinkNumber()}
	for _, p := range h.Ports {
		closed = append(closed, p.Moved(), cmp.Or(p.Direct(), p.Moved()))
	}
	h.Closed = []string{h.HTTPPort}
	if h.isBehindPostfix() {
		h.Closed = append(h.Closed, h.SMTPPort)
	}
	for _, port := range slices.Compact(closed) {
		h.Closed = append(h.Closed, strconv.Itoa(port))
	}
	if err := h.writeTemplate(firewallFile, "nft", "--check", "-f"); err != nil {
		return err
	}
	return errors.Join(h.save(), h.runSystemctl("enable", firewallService), h.runSystemctl("reload-or-restart", firewallService))
}
