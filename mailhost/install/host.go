package install

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"text/template"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/program"
	"mailraft/internal/system"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/hostconfig"
	"mailraft/member/config"
)

// This file contains the code shared by the "mailraft host" commands. They
// target a site with two servers that each run Postfix, Dovecot and a member,
// and connect or disconnect those programs on the local server.

const (
	firewallService = "mailraft-firewall"
	haproxyService  = "mailraft-haproxy"
	handoverService = "mailraft-handover"

	defaultDoveadmPort = 12345
	proxyCheckPort     = 8124 // opened by files/haproxy.cfg
)

//go:embed files
var hostTemplates embed.FS

// Options holds the command-line options and I/O for the "mailraft host" commands.
type Options struct {
	// Allow lists additional addresses and networks that may use the monitoring
	// port. If it's empty, the saved list is kept.
	Allow []string
	// Confirmations holds the values of --confirm, each of which accepts a
	// specific risk. When one is required, the error message says which.
	Confirmations []string
	IsDryRun      bool // not supported by Disconnect
	// Accept names the differences that Compare should accept. If AcceptAll is
	// set, it accepts all of them.
	Accept    []string
	AcceptAll bool
	// TryUser makes Compare test this account on both servers instead of
	// comparing their settings.
	TryUser string

	Screen io.Writer   // summaries and warnings; may sanitize control characters
	Out    io.Writer   // individual steps and diffs; must preserve tabs
	Member *api.Client // client for the local member
	// ReadToken prompts for the token that Join needs.
	ReadToken func() (string, error)
	// ReadPassword prompts for TryUser's password.
	ReadPassword func() (string, error)
	// Confirm asks the admin a yes-or-no question. The default is no.
	Confirm func(question string) bool
	// CreateMember creates and starts the local member. It must be idempotent.
	CreateMember func(MemberOptions) error
}

// MemberOptions describes a new member. Empty fields default to the values in
// its configuration file, or to the system's.
type MemberOptions struct {
	Address, Hostname, SMTPListen string

	Peer, Token string   // member to join and its token; if Peer is empty, create a cluster
	Parameters  []string // NAME=VALUE parameters for a new cluster
}

// ConfigureFirewall implements "mailraft host firewall". It restricts the
// internal ports to the hosts and local services that need them.
func ConfigureFirewall(ctx context.Context, o Options) error {
	return runOnHost(ctx, o, func(h *host) error {
		if err := reportPreflight(h.portsErr, h.checkFirewall()); err != nil {
			return err
		}
		if err := h.configureFirewall(); err != nil || !h.IsDryRun {
			return err
		}
		return h.endDryRun()
	})
}

// Connect implements "mailraft host connect". It sets up the firewall as
// [ConfigureFirewall] does, and routes deliveries and mail clients to the
// active Dovecot. This restarts Dovecot, Postfix and the local member.
func Connect(ctx context.Context, o Options) error {
	if !o.IsDryRun {
		if err := dovecot.ExcludeOldSettings(ctx, doveadm.Server{}); err != nil {
			return err
		}
	}
	return runOnHost(ctx, o, (*host).connect)
}

// Disconnect takes mailraft out of service on this host without deleting any
// mail. It must be run on the passive server first.
//
// If o.Confirmations contains the local member's name, Disconnect doesn't need
// a running member and doesn't wait for mail to be delivered or replicated.
func Disconnect(ctx context.Context, o Options) error {
	if len(o.Confirmations) == 0 {
		return runOnHost(ctx, o, (*host).disconnect)
	}

	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	_ = h.readStatus() // --confirm is for when no member is responding
	return runSteps(h.readDovecot, h.disconnect)
}

// host is the state of the local server for the duration of one command. It's
// also the data for the templates in files/, which use its exported fields.
type host struct {
	Options
	ctx    context.Context
	status api.Status
	member *config.Draft
	setup  *dovecot.Setup
	saved  hostconfig.Host

	isDriver    bool     // this server runs mailbox replication
	portsErr    error    // why Dovecot's client ports can't be moved, or nil
	formerAddrs []string // addresses of the server being replaced

	SMTPPort, HTTPPort string
	Ports              []dovecot.UserPort
	Firewall           firewall

	hostconfig.Placement // set by locateDatabase

	MovedBy int
}

// runOnHost loads this server's configuration and the cluster's status, and
// then calls run. It requires a running member.
func runOnHost(ctx context.Context, o Options, run func(*host) error) error {
	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	if err := h.awaitRestart(); err != nil {
		return err
	}

	err = h.readStatus()
	if err != nil && h.member.Values.Name == "" {
		return errors.New(`this host is not a member yet; run "mailraft host init" on the server that has the mail ` +
			`(or "mailraft host replace" on the surviving server), then "mailraft host join" on each new host`)
	}
	if err != nil {
		return err
	}
	return runSteps(h.readDovecot, func() error { return run(h) })
}

// newHost returns a host with mailraft's own configuration loaded. It doesn't
// contact the member or Dovecot.
func newHost(ctx context.Context, o Options) (h *host, err error) {
	if system.Geteuid() != 0 || !program.HasUnit(firewallService) {
		return nil, errors.New("this command requires root, systemd and the mailraft package")
	}

	h = &host{Options: o, ctx: ctx, MovedBy: dovecot.MovedPortOffset}
	if h.saved, err = hostconfig.ReadHost(); err != nil {
		return nil, err
	}
	syncConfig, err := hostconfig.ReadSync(doveadm.Server{})
	h.isDriver = syncConfig != nil
	return h, errors.Join(err, h.readMember())
}

func (h *host) readMember() (err error) {
	if h.member, err = config.LoadDraft(system.Path(config.DefaultPath)); err != nil {
		return ConfigError{err}
	}

	_, h.SMTPPort, _ = net.SplitHostPort(h.member.Values.SMTP.Listen)
	_, h.HTTPPort, _ = net.SplitHostPort(h.member.Values.HTTP.Listen)
	if h.SMTPPort == "" || h.HTTPPort == "" {
		return ConfigError{fmt.Errorf("%s must set listen in both [smtp] and [http]", config.DefaultPath)}
	}
	return nil
}

func (h *host) readStatus() error {
	h.status = api.Status{}
	return h.Member.Get(h.ctx, "/v1/status", nil, &h.status)
}

func (h *host) readDovecot() (err error) {
	if h.setup, err = dovecot.NewSetup(h.ctx, doveadm.Server{}); err != nil {
		return err
	}
	h.Ports, h.portsErr = h.setup.ListUserPorts(h.ctx)
	return nil
}

// endDryRun reports a successful dry run. It always returns nil.
func (h *host) endDryRun() error {
	h.println("dry run: all checks passed; no changes made")
	return nil
}

// isBehindPostfix reports whether another MTA receives mail from the Internet,
// which we assume unless the member listens on port 25.
func (h *host) isBehindPostfix() bool { return h.SMTPPort != "25" }

func (h *host) locateDatabase() {
	h.Placement = hostconfig.FindPlacement(h.ctx, h.status, h.member.Values.Name)
}

// render returns the generated contents of path, a file in /etc/mailraft.
func (h *host) render(path string) string {
	var text strings.Builder
	isIPv6 := func(addr string) bool { return strings.Contains(addr, ":") }
	bracket := func(addr string) string { return strings.TrimSuffix(net.JoinHostPort(addr, ""), ":") }
	functions := template.FuncMap{"isIPv6": isIPv6, "bracket": bracket, "family": hostconfig.NftFamily}
	all := template.Must(template.New("").Funcs(functions).ParseFS(hostTemplates, "files/*"))
	if err := all.ExecuteTemplate(&text, strings.TrimPrefix(path, "/etc/mailraft/"), h); err != nil {
		panic(err) // bug in an embedded template
	}

	// Embed a checksum as HAProxy's description. A running HAProxy reports it,
	// which tells us what configuration it has loaded.
	if path == hostconfig.HAProxyFile {
		fmt.Fprintf(&text, "\nglobal\n    description %x\n", sha256.Sum256([]byte(text.String())))
	}
	return text.String()
}

// writeTemplate renders path, prints the diff and, unless this is a dry run,
// installs the file. It first validates the new contents by running checker
// with a temporary file as its last argument.
func (h *host) writeTemplate(path string, checker ...string) error {
	text := h.render(path)
	old, _ := system.ReadFile(path) // may not exist yet
	printDiff(h.Out, path, string(old), text)
	if h.IsDryRun {
		return nil
	}

	// Validate before renaming. If an invalid file replaced a working one, it
	// would be used at the next boot.
	path = system.Path(path)
	defer os.Remove(path + ".new")
	if err := files.WriteFile(path+".new", []byte(text)); err != nil {
		return err
	}
	if err := h.runProgram(append(checker, path+".new")...); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// save writes h.saved to hostconfig.HostFile, unless this is a dry run.
func (h *host) save() error {
	if h.IsDryRun {
		return nil
	}
	text, _ := json.Marshal(h.saved) // can't fail for these types
	return files.WriteFile(system.Path(hostconfig.HostFile), text)
}

// runSystemctl prints a systemctl command and, unless this is a dry run, runs it.
func (h *host) runSystemctl(args ...string) error {
	fmt.Fprintln(h.Out, "systemctl", strings.Join(args, " "))
	if h.IsDryRun {
		return nil
	}
	return h.runProgram(append([]string{"systemctl"}, args...)...)
}

// runProgram runs a command and discards its output. It does so even in a dry run.
func (h *host) runProgram(args ...string) error {
	_, err := program.Run(h.ctx, "", args...)
	return err
}

func (h *host) printf(format string, args ...any) { fmt.Fprintf(h.Screen, format, args...) }
func (h *host) println(args ...any)               { fmt.Fprintln(h.Screen, args...) }

// runSteps runs steps in order, stopping at the first error.
func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
