package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/mailhost/watchdog"
	"mailraft/member/config"
)

// A package replaces our program, but not the hook and the settings that the program has written for Dovecot, HAProxy and nftables.
// This file renews them, and finds what an update has not reached. It uses only what this host has saved, because an update
// is often unattended, and the other hosts may be down.

const proxyReloadTimeout = 30 * time.Second

// Renew rewrites our outdated files, and lets the programs use them. A program that rejects its new files keeps the old ones,
// and does not hold up the others.
func Renew(ctx context.Context, server doveadm.Server, screen io.Writer) error {
	setup, err := dovecot.NewSetup(ctx, server)
	if err != nil {
		return ConfigError{err}
	}
	failure := renewDovecot(ctx, screen, setup)

	// A host that only "dovecot setup" has prepared has no further files.
	if _, err := system.Stat(hostconfig.FirewallFile); err != nil || server.Config != "" {
		return failure
	}
	h, err := loadHost(ctx, setup)
	if err != nil {
		return errors.Join(failure, err)
	}

	h.Screen = screen
	return errors.Join(failure, h.renewFirewall(), h.renewProxy(), h.writeActiveURL(), h.restartOldPrograms())
}

// loadHost returns this host with the values for the templates, as the last command has saved them.
func loadHost(ctx context.Context, setup *dovecot.Setup) (*host, error) {
	h, err := newHost(ctx, Options{Screen: io.Discard, Out: io.Discard})
	if err != nil {
		return nil, err
	}
	if len(h.saved.MailHosts) == 0 { // the new rules would cut the other server off
		return nil, fmt.Errorf(`server addresses are missing from %s; run "mailraft host connect"`, hostconfig.HostFile)
	}

	h.setup, h.Ports = setup, setup.Moved
	h.Database, h.Servers = api.Database{Name: h.saved.Database}, h.saved.Servers
	h.Firewall = firewall{Addresses: h.saved.Addresses, Monitors: h.saved.Allow}
	return h, h.findInnerPorts()
}

func renewDovecot(ctx context.Context, screen io.Writer, setup *dovecot.Setup) error {
	plan, err := setup.PlanRenewal(ctx)
	if err != nil || len(plan.Files) == 0 {
		return err
	}
	if err := setup.CheckPermissions(); err != nil {
		return err
	}
	if err := plan.Apply(ctx); err != nil {
		return fmt.Errorf("cannot update Dovecot files: %w", err)
	}

	// A reload ends the sessions of users, and a new hook needs none.
	hasSettings := func(f dovecot.File) bool { return filepath.Ext(f.Path) == ".conf" }
	if slices.ContainsFunc(plan.Files, hasSettings) {
		if err := reloadDovecot(ctx, screen, setup); err != nil {
			return plan.Undo(err)
		}
	}

	fmt.Fprintf(screen, "Updated the files in %s.\n", setup.Dir)
	return nil
}

func (h *host) renewFirewall() error {
	if !h.isOutdated(hostconfig.FirewallFile) {
		return nil
	}
	if err := h.tryRules(); err != nil {
		return err
	}

	h.println("Updated the firewall rules.")
	return nil
}

// renewProxy writes the file of HAProxy, and reloads it. A reload also starts the new program, and keeps the ports open.
func (h *host) renewProxy() error {
	isOld := func() bool { return h.runsOldProxyFile() || program.IsUnitStale(h.ctx, haproxyService) }
	if !h.isOutdated(hostconfig.HAProxyFile) && !isOld() {
		return nil
	}

	old, _ := system.ReadFile(hostconfig.HAProxyFile) // HAProxy could not start without it
	if err := h.writeTemplate(hostconfig.HAProxyFile, "haproxy", "-c", "-f"); err != nil || !isOld() {
		return err
	}

	// Only the running process remembers the active server, so a new one would keep all users out while no member knows it.
	if !slices.ContainsFunc(h.Servers, h.isKnownActive) {
		return errors.New(`HAProxy was not reloaded: no member reports an active server; see "mailraft status"`)
	}
	if err := h.runSystemctl("reload", haproxyService); err != nil {
		return err
	}

	// If the new process fails, the old one goes on, and systemd reports no error.
	for began := time.Now(); isOld(); time.Sleep(time.Second) {
		if time.Since(began) > proxyReloadTimeout {
			err := fmt.Errorf("HAProxy failed to reload and is still using its old configuration; see: journalctl -u %s", haproxyService)
			return errors.Join(err, files.WriteFile(system.Path(hostconfig.HAProxyFile), old))
		}
	}
	h.println("HAProxy reloaded.")
	return nil
}

// isKnownActive asks the members whether a server is the active one, in the way of HAProxy's checks.
func (h *host) isKnownActive(s hostconfig.Server) bool {
	client := http.Client{Timeout: pathTimeout}
	response, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/active/%s/%s", proxyCheckPort, h.Database.Name, s.Copy))
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// restartOldPrograms restarts the programs whose files were replaced. It does not wait for them.
func (h *host) restartOldPrograms() (err error) {
	for _, unit := range ListOldPrograms(h.ctx) {
		switch unit {
		case haproxyService:
			// renewProxy has found that a new process would not work.
		case config.ServiceName:
			err = errors.Join(err, h.runSystemctl("start", "--no-block", "mailraft-restart"))
			h.println("Scheduled a rolling restart of this member. To follow its progress: journalctl -fu mailraft-restart")
		default:
			err = errors.Join(err, h.runSystemctl("restart", "--no-block", unit))
		}
	}
	return err
}

// ListOldPrograms returns the units that still run a program which an update has replaced.
func ListOldPrograms(ctx context.Context) []string {
	units := []string{"dovecot", haproxyService, config.ServiceName, hostconfig.Service}
	return slices.DeleteFunc(units, func(unit string) bool { return !program.IsUnitStale(ctx, unit) })
}

// ListOldFiles returns the names of the files that Renew would write or load.
func ListOldFiles(ctx context.Context) (names []string, err error) {
	setup, err := dovecot.NewSetup(ctx, doveadm.Server{})
	if err != nil {
		return nil, errors.New("cannot read the Dovecot configuration") // the error of doveconf may quote a password
	}
	plan, err := setup.PlanRenewal(ctx)
	if err != nil {
		return nil, err
	}
	h, err := loadHost(ctx, setup)
	if err != nil {
		return nil, err
	}

	for _, f := range plan.Files {
		names = append(names, filepath.Base(f.Path))
	}
	if h.isOutdated(hostconfig.FirewallFile) {
		names = append(names, filepath.Base(hostconfig.FirewallFile))
	}
	if h.isOutdated(hostconfig.HAProxyFile) || h.runsOldProxyFile() {
		names = append(names, filepath.Base(hostconfig.HAProxyFile))
	}
	return names, nil
}

// isOutdated reports whether a file exists, but with another text than this version would write.
func (h *host) isOutdated(path string) bool {
	text, err := system.ReadFile(path)
	return err == nil && string(text) != h.render(path)
}

var proxyDescription = regexp.MustCompile(`(?m)^description: (\S+)`)

// runsOldProxyFile reports whether HAProxy runs, but has read another text than this version would write.
func (h *host) runsOldProxyFile() bool {
	info, err := watchdog.AskProxy(h.ctx, system.Path(hostconfig.ProxySocket), "show info")
	if errors.Is(err, os.ErrNotExist) { // systemd removes the socket of a stopped HAProxy
		return false
	}
	match := proxyDescription.FindStringSubmatch(info)
	return match == nil || !strings.Contains(h.render(hostconfig.HAProxyFile), match[1])
}
