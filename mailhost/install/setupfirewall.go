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

	pairText string // the contents of pairRules, if they're for this instance

	before, after []int // the ports to restrict before and after this run
	shared        []int // the site's own listeners that we use; only in after with an explicit --allow
}

// setupRules returns the rules for a Dovecot instance. The systemd units and
// preremove.sh in deploy/packaging depend on the file's and the table's names.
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
	} else if text, readErr := system.ReadFile(pairRules.file); readErr == nil {
		f.pairText = string(text)
	}
	if !setup.IsFirstRun() {
		f.before, _ = f.listPorts(setup)
	}
	return f, err
}

// listPorts is like [dovecot.Setup.ListOpenPorts], but omits the opened ports
// that the pair's rules already restrict.
func (f *setupFirewall) listPorts(setup *dovecot.Setup) (opened, shared []int) {
	opened, shared = setup.ListOpenPorts(f.listen)
	isRestricted := func(port int) bool { return strings.Contains(f.pairText, fmt.Sprintf("tcp sport %d ", port)) }
	return slices.DeleteFunc(opened, isRestricted), shared
}

// warnAboutOpenPorts warns if setup has opened ports without rules, as it did in 0.9.0.
func warnAboutOpenPorts(ctx context.Context, o SetupOptions, setup *dovecot.Setup) error {
	f, err := o.newFirewall(ctx, setup)
	if err == nil && len(f.before) > 0 && len(f.oldRules) == 0 && !slices.Contains(setup.Allow, allowAny) {
		fmt.Fprintf(o.Out, "Warning: mailraft doesn't restrict ports %v, and LMTP has no authentication; "+
			"rerun \"mailraft dovecot setup\", with --allow if members use public addresses.\n", f.before)
	}
	return err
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

	// The site's listeners may have other clients, so don't guess who they are.
	if f.after, f.shared = f.listPorts(setup); len(setup.Allow) > 0 {
		f.after = append(f.after, f.shared...)
	}
	if len(f.after) == 0 {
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
	if slices.Equal(current, f.oldRules) || !awaitClosed(without(f.after, slices.Concat(f.before, f.shared))) {
		return nil
	}
	f.h.ctx = context.WithoutCancel(f.h.ctx)
	return f.h.restoreRules(f.rules, f.oldRules)
}

// printSummary tells the admin who can reach the ports.
func (f *setupFirewall) printSummary(setup *dovecot.Setup) {
	switch open := slices.Concat(f.listPorts(setup)); {
	case len(open) == 0 && f.pairText != "":
		fmt.Fprintf(f.h.Out, "The pair's rules in %s restrict Dovecot's ports, regardless of --allow.\n", pairRules.file)
	case len(open) > 0 && slices.Contains(setup.Allow, allowAny):
		fmt.Fprintf(f.h.Out, "Restrict ports %v in your own firewall: LMTP has no authentication.\n", open)
	case len(f.shared) > 0 && len(setup.Allow) == 0:
		fmt.Fprintf(f.h.Out, "Warning: ports %v are unrestricted, because your own Dovecot configuration opens them. "+
			"To restrict them, rerun this command with --allow.\n", f.shared)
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

// trimSetupRules is like removeSetupRules, but keeps an explicit --allow in force
// for the site's own listeners, which the pair's rules leave open.
func (h *host) trimSetupRules() error {
	_, shared := h.dovecot.ListOpenPorts("*")
	if len(shared) == 0 || len(h.dovecot.Allow) == 0 || slices.Contains(h.dovecot.Allow, allowAny) {
		return h.removeSetupRules()
	}

	f := &setupFirewall{h: h, rules: setupRules(h.dovecot)}
	if err := f.chooseSources(h.dovecot.Allow, nil /* syncConfig */); err != nil {
		return err
	}
	return f.load(shared)
}

// hasOtherSetupRules reports whether another Dovecot instance needs firewallService.
func (h *host) hasOtherSetupRules() bool {
	pattern := filepath.Join(filepath.Dir(hostconfig.FirewallFile), "firewall-dovecot-????????.nft")
	paths, _ := filepath.Glob(system.Path(pattern)) // only fails on an invalid pattern
	return slices.ContainsFunc(paths, func(path string) bool { return path != system.Path(setupRules(h.dovecot).file) })
}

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
