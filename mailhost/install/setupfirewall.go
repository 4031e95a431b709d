package install

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
)

// This file keeps strangers away from the ports that "mailraft dovecot setup"
// opens. Unlike the host commands, setup doesn't know the members' addresses,
// so its rules (files/dovecot.nft) admit whole networks. They're loaded before
// a port opens and removed after it has closed. Each Dovecot instance has its
// own table, which [Reconfigure] never touches.

// allowAny is the value of --allow with which the admin does without our rules.
const allowAny = "any"

// privateNetworks are admitted unless the admin gives a list. VPNs such as
// Tailscale use 100.64.0.0/10 (RFC 6598).
var privateNetworks = []string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7", "fe80::/10"}

// closeTimeout is how long we wait for a reloaded Dovecot to close a port.
const closeTimeout = 10 * time.Second

// setupFirewall manages the rules during one run of "mailraft dovecot setup".
type setupFirewall struct {
	h        *host // only for running and printing commands
	rules    ruleset
	oldRules []byte
	listen   string   // the value assumed for Dovecot's listen setting
	sources  []string // addresses and networks to admit

	before, after []int // the ports to restrict before and after this run
}

// setupRules returns the rules for a Dovecot instance. At boot, firewallService
// loads every firewall*.nft in the directory of hostconfig.FirewallFile.
func setupRules(setup *dovecot.Setup) ruleset {
	hash := sha256.Sum256([]byte(setup.Dir))
	dir, name := filepath.Dir(hostconfig.FirewallFile), fmt.Sprintf("dovecot-%x", hash[:4])
	if !program.HasUnit(firewallService) {
		dir = setup.Dir
	}
	return ruleset{file: filepath.Join(dir, "firewall-"+name+".nft"), table: "mailraft-" + name}
}

// newFirewall must be called while setup still has the previous run's options.
func (o SetupOptions) newFirewall(ctx context.Context, setup *dovecot.Setup) (f *setupFirewall, err error) {
	f = &setupFirewall{h: &host{Options: Options{Out: o.Out, IsDryRun: o.IsDryRun}, ctx: ctx}, rules: setupRules(setup), listen: "*"}
	f.oldRules, _ = system.ReadFile(f.rules.file) // may not exist yet

	// Our listeners follow Dovecot's listen setting, which the admin can widen
	// without rerunning setup. Only rely on it for an additional instance, so
	// that a private one on loopback leaves the host's firewall alone.
	if o.Dovecot.Config != "" {
		f.listen, err = setup.Server().ReadSetting(ctx, "listen")
	}
	if !setup.IsFirstRun() {
		f.before = setup.ListOpenedPorts(f.listen)
	}
	return f, err
}

// restrict loads rules for both the old ports and those in setup's new options.
// syncConfig may be nil.
func (f *setupFirewall) restrict(setup *dovecot.Setup, syncConfig *hostconfig.Sync) error {
	if slices.Equal(setup.Allow, []string{allowAny}) {
		f.before = nil // don't wait for these ports to close
		return nil
	}
	if err := f.chooseSources(setup.Allow, syncConfig); err != nil {
		return err
	}
	if f.after = setup.ListOpenedPorts(f.listen); len(f.after) == 0 {
		return nil
	}

	_, err := system.LookPath("nft")
	if err == nil {
		err = f.load(slices.Concat(f.before, f.after))
	}
	if err == nil && program.HasUnit(firewallService) {
		err = f.h.runSystemctl("enable", "--now", firewallService)
	}
	if err != nil {
		return ConfigError{fmt.Errorf("cannot restrict access to LMTP, which has no authentication: %w; Dovecot is unchanged; "+
			`install nftables (on Debian: apt install nftables), or add "--allow any" if your own firewall restricts ports %v`, err, f.after)}
	}
	return nil
}

// chooseSources sets f.sources to the admin's list or its default, plus the
// hosts that this server is known to work with.
func (f *setupFirewall) chooseSources(allow []string, syncConfig *hostconfig.Sync) error {
	for _, text := range allow {
		addr, addrErr := netip.ParseAddr(text)
		network, networkErr := netip.ParsePrefix(text)
		if addrErr != nil && networkErr != nil || addr.Zone() != "" || addr.Is4In6() || network.Addr().Is4In6() {
			return UsageError{fmt.Errorf(`invalid --allow %q; expected IP addresses or networks, or just "any"`, text)}
		}
	}
	if len(allow) == 0 {
		allow = privateNetworks
	}

	saved, err := hostconfig.ReadHost() // only exists after "host firewall"
	f.sources = slices.Concat(allow, saved.MailHosts)
	if syncConfig == nil {
		return err
	}
	for _, peer := range append([]string{syncConfig.Peer}, syncConfig.Members...) {
		addrs, err := net.DefaultResolver.LookupNetIP(f.h.ctx, "ip", cmp.Or(hostOf(peer), peer))
		if err != nil { // the list may still name a former member
			fmt.Fprintf(f.h.Out, "Warning: cannot add %s to the firewall rules: %v\n", peer, err)
		}
		for _, addr := range addrs {
			f.sources = append(f.sources, addr.Unmap().WithZone("").String())
		}
	}
	return err
}

func (f *setupFirewall) load(ports []int) error {
	if !f.h.IsDryRun {
		if err := os.MkdirAll(system.Path(filepath.Dir(f.rules.file)), 0o755); err != nil {
			return err
		}
	}

	f.sources = slices.Compact(slices.Sorted(slices.Values(f.sources)))
	data := map[string]any{"Table": f.rules.table, "Sources": f.sources, "Ports": slices.Compact(slices.Sorted(slices.Values(ports)))}
	return f.h.loadRules(f.rules, renderTemplate("dovecot.nft", data))
}

// finish drops the rules for the ports that a successful setup has closed.
func (f *setupFirewall) finish() error {
	closed := without(f.before, f.after)
	switch {
	case !awaitClosed(closed):
		fmt.Fprintf(f.h.Out, "Note: keeping the firewall rules in %s for ports %v, which are still in use.\n", f.rules.file, closed)
	case len(f.after) == 0 && len(f.oldRules) > 0:
		return errors.Join(system.RemoveAll(f.rules.file), f.h.unloadRules(f.rules))
	case len(f.after) > 0 && len(closed) > 0:
		return f.load(f.after)
	}
	return nil
}

// rollBack restores the old rules once a failed setup's ports have closed.
func (f *setupFirewall) rollBack() error {
	current, _ := system.ReadFile(f.rules.file) // may not exist
	if slices.Equal(current, f.oldRules) || !awaitClosed(without(f.after, f.before)) {
		return nil
	}
	f.h.ctx = context.WithoutCancel(f.h.ctx)
	return f.h.restoreRules(f.rules, f.oldRules)
}

// printSummary tells the admin who can reach the ports.
func (f *setupFirewall) printSummary(setup *dovecot.Setup) {
	if slices.Equal(setup.Allow, []string{allowAny}) {
		fmt.Fprintf(f.h.Out, "Restrict ports %v in your own firewall: LMTP has no authentication.\n", setup.ListOpenedPorts(f.listen))
	}
	if len(f.after) == 0 {
		return
	}

	fmt.Fprintf(f.h.Out, "Ports %v only accept connections from this host and from %s.\n"+
		"If a member or the other mailbox server has another address, rerun this command with --allow.\n",
		f.after, strings.Join(f.sources, ", "))
	if !program.HasUnit(firewallService) {
		fmt.Fprintf(f.h.Out, "Warning: %s.service is not available. Run this at every boot, before Dovecot starts:\n\n  nft -f %s\n\n",
			firewallService, f.rules.file)
	}
}

// removeSetupRules removes the rules of "mailraft dovecot setup", if any. Its
// ports must be closed, or covered by the rules in hostconfig.FirewallFile.
func (h *host) removeSetupRules() error { return h.restoreRules(setupRules(h.dovecot), nil /* old */) }

// awaitClosed reports whether all of ports are closed within closeTimeout.
func awaitClosed(ports []int) bool {
	isOpen := func(port int) bool { return !isPortFree(strconv.Itoa(port)) }
	for start := time.Now(); slices.ContainsFunc(ports, isOpen); time.Sleep(100 * time.Millisecond) {
		if time.Since(start) > closeTimeout {
			return false
		}
	}
	return true
}

func without(ports, others []int) []int {
	return slices.DeleteFunc(slices.Clone(ports), func(port int) bool { return slices.Contains(others, port) })
}
