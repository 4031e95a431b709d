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

const (
	// Our systemd units. The first two load the nftables rules and run HAProxy.
	// The third moves users to the other server when this one shuts down.
	firewallService = "mailraft-firewall"
	haproxyService  = "mailraft-haproxy"
	handoverService = "mailraft-handover"

	defaultDoveadmPort = 12345
	proxyCheckPort     = 8124 // where HAProxy sends its health checks; see files/haproxy.cfg
)

//go:embed files
var hostTemplates embed.FS

// Options holds the command-line options and I/O for the "mailraft host" commands.
type Options struct {
	// Allow lists additional addresses and networks that may use the member's
	// HTTP port for monitoring. If it's empty, the saved list is kept.
	Allow []string
	// Confirmations holds the values of --confirm, each of which accepts a
	// specific risk. When one is required, the error message says which.
	Confirmations []string
	IsDryRun      bool // not supported by Disconnect
	// Accept names the differences between the two servers' settings that
	// [Compare] should accept. If AcceptAll is set, it accepts all of them.
	Accept    []string
	AcceptAll bool
	// Hold makes [TakeOverQueue] put the mail in Postfix's hold queue.
	Hold bool
	// TryUser makes Compare test this account on both servers instead of
	// comparing their settings.
	TryUser string

	Screen io.Writer   // summaries and warnings; may sanitize control characters
	Out    io.Writer   // individual steps and diffs; must preserve tabs
	Member *api.Client // admin API client for the local member
	// PrintJSON, if not nil, prints a command's result instead of the summary.
	// Only Init, Replace, Connect, Compare and PrintStatus support it.
	PrintJSON func(result any) error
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
// its configuration file. A missing address or hostname is detected.
type MemberOptions struct {
	// The member's IP address, its fully qualified name, and its SMTP listen
	// address, such as ":2525".
	Address, Hostname, SMTPListen string

	Peer, Token string   // address of a member to join through, and the token; if Peer is empty, create a cluster
	Parameters  []string // NAME=VALUE parameters for a new cluster
}

// ConfigureFirewall implements "mailraft host firewall". It restricts the
// internal ports to the hosts and local services that need them.
func ConfigureFirewall(ctx context.Context, o Options) error {
	return runOnHost(ctx, o, func(h *host) error {
		if err := reportPreflight(h.clientPortsErr, h.checkFirewall()); err != nil {
			return err
		}
		if err := runSteps(h.configureFirewall, h.trimSetupRules); err != nil || !h.IsDryRun {
			return err
		}
		return h.endDryRun()
	})
}

// Connect implements "mailraft host connect". It sets up the firewall as
// [ConfigureFirewall] does, and routes deliveries and mail clients to the
// active Dovecot. This restarts Dovecot, Postfix and the local member, unless
// there's nothing to change.
func Connect(ctx context.Context, o Options) error {
	// After a Dovecot upgrade, our old settings may stop it from loading its
	// configuration, which would make runOnHost fail. If so, take them out
	// until connect regenerates them.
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
// a running member and doesn't wait for mail to be delivered or replicated. If
// it only contains other values, Disconnect returns an error.
func Disconnect(ctx context.Context, o Options) error {
	if len(o.Confirmations) == 0 {
		return runOnHost(ctx, o, (*host).disconnect)
	}

	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	// Don't use runOnHost, which requires a running member. h.disconnect checks
	// the confirmed name.
	_ = h.refreshStatus() // h.status stays empty on failure
	return runSteps(h.loadDovecot, h.disconnect)
}

// host is the state of the local server for the duration of one command. It's
// also the data for the templates in files/, which use its exported fields.
type host struct {
	Options
	ctx context.Context
	// What we know about the cluster and this server: the status from the last
	// refreshStatus, the member's editable configuration file, Dovecot's
	// configuration, and the choices that earlier commands saved in
	// hostconfig.HostFile.
	status       api.Status
	memberConfig *config.Draft
	dovecot      *dovecot.Setup
	saved        hostconfig.Host

	isDriver       bool  // this server runs mailbox replication
	clientPortsErr error // why HAProxy can't take over Dovecot's mail client ports, or nil
	// isReplacing is set while "host replace" reconfigures this server, which
	// is then the only one available to users and senders.
	isReplacing bool
	// isInstalled is set if the pair was connected before this command started,
	// even if this server is only now joining it as a replacement.
	isInstalled bool
	// wouldChange is set once a dry run of configureServer has skipped a change.
	wouldChange bool
	// newAddrs maps each address that a server no longer uses to its current
	// one. It's set when a server is replaced, or when the admin confirms a move.
	newAddrs map[string]string

	// The member's SMTP and HTTP ports, Dovecot's mail client ports (IMAP, POP3
	// and ManageSieve), and the data for the firewall rules, which
	// configureFirewall collects.
	SMTPPort, HTTPPort string
	Ports              []dovecot.UserPort
	Firewall           firewall

	hostconfig.Placement // Database, Servers and HasOwnCopy; see loadPlacement and useSavedPair

	// MovedBy is always dovecot.MovedPortOffset, which HAProxy's template adds
	// to a mail client port (993) to get Dovecot's own port (10993).
	MovedBy int
}

// runOnHost loads this server's configuration and the cluster's status, and
// then calls run. It requires a running member, so it first waits for any
// restart that an interrupted command left in progress.
func runOnHost(ctx context.Context, o Options, run func(*host) error) error {
	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	if err := h.awaitMemberRestart(); err != nil {
		return err
	}

	err = h.refreshStatus()
	// A member has no name until it has created or joined a cluster.
	if err != nil && h.memberConfig.Values.Name == "" {
		return errors.New(`this host is not a member yet; run "mailraft host init" on the server that has the mail ` +
			`(or "mailraft host replace" on the surviving server), then "mailraft host join" on each new host`)
	}
	if err != nil {
		return err
	}
	return runSteps(h.loadDovecot, func() error { return run(h) })
}

// newHost returns a host with mailraft's own configuration loaded. It doesn't
// contact the member or Dovecot.
func newHost(ctx context.Context, o Options) (h *host, err error) {
	// The package installs all our systemd units, so it's enough to look for one.
	if system.Geteuid() != 0 || !program.HasUnit(firewallService) {
		return nil, errors.New("this command requires root, systemd and the mailraft package")
	}

	h = &host{Options: o, ctx: ctx, MovedBy: dovecot.MovedPortOffset}
	if h.saved, err = hostconfig.ReadHost(); err != nil {
		return nil, err
	}
	// An interrupted installation leaves some of the same traces as a complete one.
	isInstalling := h.saved.Pairing != nil && h.saved.Pairing.AddsDatabase
	h.isInstalled = !isInstalling && (hostconfig.IsConnected() || len(h.saved.PostfixOriginals) > 0)

	// Only the driver has replication settings.
	syncConfig, err := hostconfig.ReadSync(doveadm.Server{})
	h.isDriver = syncConfig != nil
	return h, errors.Join(err, h.loadMemberConfig())
}

// loadMemberConfig loads the local member's configuration file, and sets
// h.SMTPPort and h.HTTPPort from it. It returns a ConfigError if the file is
// invalid.
func (h *host) loadMemberConfig() (err error) {
	if h.memberConfig, err = config.LoadDraft(system.Path(config.DefaultPath)); err != nil {
		return ConfigError{err}
	}
	// With the wrong name, we'd take the active server for the passive one.
	if !h.memberConfig.IdentifiesHost() {
		return ConfigError{errSharedConfig}
	}

	_, h.SMTPPort, _ = net.SplitHostPort(h.memberConfig.Values.SMTP.Listen)
	_, h.HTTPPort, _ = net.SplitHostPort(h.memberConfig.Values.HTTP.Listen)
	if h.SMTPPort == "" || h.HTTPPort == "" {
		return ConfigError{errNoListen}
	}
	return nil
}

var (
	errNoListen     = fmt.Errorf("%s must set listen in both [smtp] and [http]", config.DefaultPath)
	errSharedConfig = fmt.Errorf("%s must set name and cluster.listen for this host, without environment variables", config.DefaultPath)
)

// refreshStatus refreshes h.status from the local member. The old status is
// discarded even if the request fails.
func (h *host) refreshStatus() error {
	h.status = api.Status{}
	return h.Member.Get(h.ctx, "/v1/status", nil, &h.status)
}

// loadDovecot loads Dovecot's configuration and mail client ports. A problem
// with the ports is kept in h.clientPortsErr, so that it can be reported with the
// other preflight failures.
func (h *host) loadDovecot() (err error) {
	if h.dovecot, err = dovecot.NewSetup(h.ctx, doveadm.Server{}); err != nil {
		return err
	}
	h.Ports, h.clientPortsErr = h.dovecot.ListUserPorts(h.ctx)
	return nil
}

// result is the JSON output of Init, Replace and Connect.
type result struct {
	Changed bool `json:"changed"` // in a dry run, whether there would be changes
	DryRun  bool `json:"dry_run"`
	// The tokens to pass to "host join" on the other hosts, if any.
	ServerToken  string `json:"server_token,omitempty"`
	WitnessToken string `json:"witness_token,omitempty"`
}

// report prints a command's result as JSON if that was requested, and otherwise
// calls printText.
func (h *host) report(result any, printText func()) error {
	if h.PrintJSON != nil {
		return h.PrintJSON(result)
	}
	printText()
	return nil
}

// endDryRun reports a successful dry run.
func (h *host) endDryRun() error {
	return h.report(result{Changed: true, DryRun: true}, func() { h.println("dry run: all checks passed; no changes made") })
}

// isBehindPostfix reports whether Postfix, rather than the member, receives
// mail from the Internet. We assume so unless the member listens on port 25.
func (h *host) isBehindPostfix() bool { return h.SMTPPort != "25" }

// loadPlacement sets h.Database, h.Servers and h.HasOwnCopy from h.status. See
// hostconfig.FindPlacement.
func (h *host) loadPlacement() {
	h.Placement = hostconfig.FindPlacement(h.ctx, h.status, h.memberConfig.Values.Name)
}

// render returns the generated contents of path, a file in /etc/mailraft. It
// uses the template of the same name in files/.
func (h *host) render(path string) string {
	text := renderTemplate(strings.TrimPrefix(path, "/etc/mailraft/"), h)

	// Embed a checksum as HAProxy's description. A running HAProxy reports it,
	// which tells us what configuration it has loaded.
	if path == hostconfig.HAProxyFile {
		text += fmt.Sprintf("\nglobal\n    description %x\n", sha256.Sum256([]byte(text)))
	}
	return text
}

// renderTemplate executes the named template in files/.
func renderTemplate(name string, data any) string {
	var text strings.Builder
	isIPv6 := func(addr string) bool { return strings.Contains(addr, ":") }
	bracket := func(addr string) string { return strings.TrimSuffix(net.JoinHostPort(addr, ""), ":") }
	functions := template.FuncMap{"isIPv6": isIPv6, "bracket": bracket, "family": hostconfig.NftFamily}
	all := template.Must(template.New("").Funcs(functions).ParseFS(hostTemplates, "files/*"))
	if err := all.ExecuteTemplate(&text, name, data); err != nil {
		panic(err) // bug in an embedded template
	}
	return text.String()
}

// writeChecked prints the diff from path's contents to text and, unless this is
// a dry run, installs the file. checker is required. It's a command that
// validates the new contents first, such as "haproxy -c -f". The name of a
// temporary file is appended to it.
func (h *host) writeChecked(path, text string, checker ...string) error {
	old, _ := system.ReadFile(path) // may not exist yet
	printDiff(h.Out, path, string(old), text)
	if h.IsDryRun {
		h.noteChange(string(old) != text)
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
	text, _ := json.Marshal(h.saved)
	if h.IsDryRun {
		old, _ := system.ReadFile(hostconfig.HostFile) // may not exist yet
		h.noteChange(string(old) != string(text))
		return nil
	}
	return files.WriteFile(system.Path(hostconfig.HostFile), text)
}

// noteChange sets h.wouldChange if differs is true.
func (h *host) noteChange(differs bool) { h.wouldChange = h.wouldChange || differs }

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
	_, err := program.Run(h.ctx, "" /* input */, args...)
	return err
}

func (h *host) printf(format string, args ...any) { fmt.Fprintf(h.Screen, format, args...) }
func (h *host) println(args ...any)               { fmt.Fprintln(h.Screen, args...) }

func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
