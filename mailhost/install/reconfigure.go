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

// A package upgrade replaces our executable, but not the configuration that we
// generated for Dovecot, HAProxy and nftables, or Dovecot's copy of the hook.
// Reconfigure brings those up to date, and the watchdog in mailraft-host calls
// ListOldFiles and ListOldPrograms to find anything that is still outdated. We
// rely only on locally saved state, because upgrades are often unattended and
// the other hosts may be down.

const proxyReloadTimeout = 30 * time.Second

// Reconfigure implements "mailraft host reconfigure". It regenerates this
// host's outdated files and reloads or restarts the programs that need it. If a
// program rejects its new files, it keeps the old ones and the other programs
// are still updated.
func Reconfigure(ctx context.Context, server doveadm.Server, screen io.Writer) error {
	setup, err := dovecot.NewSetup(ctx, server)
	if err != nil {
		return ConfigError{err}
	}
	dovecotErr := updateDovecot(ctx, screen, setup)

	// FirewallFile is missing if only "dovecot setup" has been run on
	// this host, in which case there's nothing more to update. The same goes if
	// server.Config names a Dovecot instance other than the default one.
	if _, err := system.Stat(hostconfig.FirewallFile); err != nil || server.Config != "" {
		return errors.Join(dovecotErr, warnAboutOpenPorts(ctx, SetupOptions{Dovecot: server, Out: screen}, setup))
	}
	h, err := loadHostOffline(ctx, setup)
	if err != nil {
		return errors.Join(dovecotErr, err)
	}

	h.Screen = screen
	return errors.Join(dovecotErr, h.updateFirewall(), h.updateProxy(), h.writeActiveURL(), h.restartOldPrograms())
}

// loadHostOffline returns a host that can render the firewall and HAProxy
// templates. It uses the state saved by "host connect" instead of contacting
// the member.
func loadHostOffline(ctx context.Context, setup *dovecot.Setup) (*host, error) {
	h, err := newHost(ctx, Options{Screen: io.Discard, Out: io.Discard})
	if err != nil {
		return nil, err
	}
	if len(h.saved.MailHosts) == 0 { // the new firewall rules would block the other server
		return nil, fmt.Errorf(`server addresses are missing from %s; run "mailraft host connect"`, hostconfig.HostFile)
	}

	h.dovecot, h.Ports = setup, setup.Moved
	h.Database, h.Servers = api.Database{Name: h.saved.Database}, h.saved.Servers
	h.Firewall = firewall{Addresses: h.saved.Addresses, Monitors: h.saved.AllowedMonitors}
	return h, h.collectInternalPorts()
}

// updateDovecot regenerates our files in Dovecot's configuration. If Dovecot
// then fails to reload, it restores the old ones.
func updateDovecot(ctx context.Context, screen io.Writer, setup *dovecot.Setup) error {
	plan, err := setup.PlanReconfigure(ctx)
	if err != nil || len(plan.Files) == 0 {
		return err
	}
	if err := setup.CheckPermissions(); err != nil {
		return err
	}
	if err := plan.Apply(ctx); err != nil {
		return fmt.Errorf("cannot update Dovecot files: %w", err)
	}

	// Reloading disconnects users, so skip it unless the configuration changed.
	// A new hook takes effect without a reload.
	hasSettings := func(f dovecot.File) bool { return filepath.Ext(f.Path) == ".conf" }
	if slices.ContainsFunc(plan.Files, hasSettings) {
		if err := reloadDovecot(ctx, screen, setup); err != nil {
			return plan.Undo(err)
		}
	}

	fmt.Fprintf(screen, "Updated the files in %s.\n", setup.Dir)
	return nil
}

// updateFirewall regenerates and loads the firewall rules if they're outdated.
// applyRules restores the old rules if the new ones don't work.
func (h *host) updateFirewall() error {
	if !h.isFileOutdated(hostconfig.FirewallFile) {
		return nil
	}
	if err := h.applyRules(); err != nil {
		return err
	}

	h.println("Updated the firewall rules.")
	return nil
}

// updateProxy regenerates HAProxy's configuration and reloads HAProxy if
// necessary. A reload keeps the ports open and also switches to an upgraded
// executable.
func (h *host) updateProxy() error {
	needsReload := func() bool { return h.proxyRunsOldConfig() || program.IsUnitStale(h.ctx, haproxyService) }
	if !h.isFileOutdated(hostconfig.HAProxyFile) && !needsReload() {
		return nil
	}

	// Keep the old file in case the reload fails. We can ignore a read error,
	// since HAProxy couldn't have started without the file.
	previousConfig, _ := system.ReadFile(hostconfig.HAProxyFile)
	// No reload is needed if HAProxy is stopped, or is already running the
	// right configuration and executable.
	err := h.writeChecked(hostconfig.HAProxyFile, h.render(hostconfig.HAProxyFile), "haproxy", "-c", "-f")
	if err != nil || !needsReload() {
		return err
	}

	// HAProxy learns from the members which server is active, and remembers
	// that only in memory. If no member can tell it now, a new process would
	// lock out all users. The new file is valid, so it can stay. The next
	// Reconfigure will see that HAProxy still needs a reload.
	if !slices.ContainsFunc(h.Servers, h.isKnownActive) {
		return errors.New(`HAProxy was not reloaded: no member reports an active server; see "mailraft status"`)
	}
	if err := h.runSystemctl("reload", haproxyService); err != nil {
		return errors.Join(err, files.WriteFile(system.Path(hostconfig.HAProxyFile), previousConfig))
	}

	// Verify the reload. If the new process fails, the old one keeps running
	// and systemd doesn't report an error.
	for start := time.Now(); needsReload(); time.Sleep(time.Second) {
		if time.Since(start) > proxyReloadTimeout {
			err := fmt.Errorf("HAProxy failed to reload and is still using its old configuration; see: journalctl -u %s", haproxyService)
			return errors.Join(err, files.WriteFile(system.Path(hostconfig.HAProxyFile), previousConfig))
		}
	}
	h.println("HAProxy reloaded.")
	return nil
}

// isKnownActive reports whether the members consider s's database copy active.
// It asks the way HAProxy's health checks do, through proxyCheckPort, where the
// running HAProxy forwards the request to a member.
func (h *host) isKnownActive(s hostconfig.Server) bool {
	client := http.Client{Timeout: probeTimeout}
	resp, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/active/%s/%s", proxyCheckPort, h.Database.Name, s.Copy))
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// restartOldPrograms restarts the units whose executables have been replaced,
// including Dovecot, without waiting for them.
func (h *host) restartOldPrograms() (err error) {
	for _, unit := range ListOldPrograms(h.ctx) {
		switch unit {
		case haproxyService:
			// Leave HAProxy alone. updateProxy has already reloaded it, unless
			// a new process wouldn't work.
		case config.ServiceName:
			// This is the member's unit. mailraft-restart waits its turn, so
			// that members restart one at a time.
			err = errors.Join(err, h.runSystemctl("start", "--no-block", "mailraft-restart"))
			h.println("Scheduled a rolling restart of this member. To follow its progress: journalctl -fu mailraft-restart")
		default:
			err = errors.Join(err, h.runSystemctl("restart", "--no-block", unit))
		}
	}
	return err
}

// ListOldPrograms returns the systemd units that are still running an
// executable that an upgrade has replaced.
func ListOldPrograms(ctx context.Context) []string {
	units := []string{"dovecot", haproxyService, config.ServiceName, hostconfig.Service}
	return slices.DeleteFunc(units, func(unit string) bool { return !program.IsUnitStale(ctx, unit) })
}

// ListOldFiles returns the base names of the files that [Reconfigure] would
// rewrite or reload. Unlike Reconfigure, it fails on a host where only "dovecot
// setup" has been run.
func ListOldFiles(ctx context.Context) (names []string, err error) {
	setup, err := dovecot.NewSetup(ctx, doveadm.Server{})
	if err != nil {
		return nil, errors.New("cannot read the Dovecot configuration") // doveconf's error may quote a password
	}
	plan, err := setup.PlanReconfigure(ctx)
	if err != nil {
		return nil, err
	}
	h, err := loadHostOffline(ctx, setup)
	if err != nil {
		return nil, err
	}

	for _, f := range plan.Files {
		names = append(names, filepath.Base(f.Path))
	}
	if h.isFileOutdated(hostconfig.FirewallFile) {
		names = append(names, filepath.Base(hostconfig.FirewallFile))
	}
	if h.isFileOutdated(hostconfig.HAProxyFile) || h.proxyRunsOldConfig() {
		names = append(names, filepath.Base(hostconfig.HAProxyFile))
	}
	return names, nil
}

// isFileOutdated reports whether path exists and differs from what this version
// would generate.
func (h *host) isFileOutdated(path string) bool {
	text, err := system.ReadFile(path)
	return err == nil && string(text) != h.render(path)
}

// proxyDescription matches the "description: CHECKSUM" line in the output of
// HAProxy's "show info" command.
var proxyDescription = regexp.MustCompile(`(?m)^description: (\S+)`)

// proxyRunsOldConfig reports whether HAProxy is running with a configuration
// other than the one this version would generate. It goes by the checksum that
// render embeds. If HAProxy is running but doesn't answer, we assume that its
// configuration is old.
func (h *host) proxyRunsOldConfig() bool {
	info, err := watchdog.QueryProxy(h.ctx, system.Path(hostconfig.ProxySocket), "show info")
	if errors.Is(err, os.ErrNotExist) { // systemd removes the socket when HAProxy stops
		return false
	}
	match := proxyDescription.FindStringSubmatch(info)
	return match == nil || !strings.Contains(h.render(hostconfig.HAProxyFile), match[1])
}
