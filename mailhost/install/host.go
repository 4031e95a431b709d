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

// Many sites own two servers, each with Postfix, Dovecot and a member. The commands "mailraft host" connect these programs on
// one server, and disconnect them. They show each change, and can be repeated. This file has their common code.

const (
	firewallService = "mailraft-firewall"
	haproxyService  = "mailraft-haproxy"
	handoverService = "mailraft-handover"

	usualDoveadmPort = 12345
	proxyCheckPort   = 8124 // files/haproxy.cfg opens it
)

//go:embed files
var hostTemplates embed.FS

// Options are what the commands of a host need from the command line.
type Options struct {
	// Allow lists further addresses and networks that may use the port for monitoring. If it is empty, the last list stays.
	Allow []string
	// Consents name the dangers that the administrator accepts. An error names the value that it needs.
	Consents []string
	IsDryRun bool // Disconnect has no dry run
	// Accept has the names of the differences that Compare accepts. With AcceptsAll, it accepts all that it finds.
	Accept     []string
	AcceptsAll bool
	// TriedUser lets Compare try this account on both servers, instead of comparing their settings.
	TriedUser string

	Screen io.Writer   // for the summary; it may replace control characters
	Out    io.Writer   // for each step, and for the lines of files, which keep their tabs
	Member *api.Client // of the member on this host
	// ReadToken asks the administrator for the token of Join.
	ReadToken func() (string, error)
	// ReadPassword asks the administrator for the password of TriedUser.
	ReadPassword func() (string, error)
	// Confirm asks the administrator a yes-or-no question. No answer means no.
	Confirm func(question string) bool
	// CreateMember creates the member of this host, and starts it. It is idempotent.
	CreateMember func(MemberOptions) error
}

// MemberOptions describe a new member. Empty fields keep the values of its configuration file, or those of the system.
type MemberOptions struct {
	Address, Hostname, SMTPListen string

	Peer, Token string   // a member of the boundary to join; without one, the new member creates a boundary
	Parameters  []string // of that new boundary, as NAME=VALUE
}

// Protect closes the ports that only members may use.
func Protect(ctx context.Context, o Options) error {
	return runOnHost(ctx, o, func(h *host) error {
		if err := reportPreflight(h.portsError, h.checkFirewall()); err != nil {
			return err
		}
		if err := h.protect(); err != nil || !h.IsDryRun {
			return err
		}
		return h.endDryRun()
	})
}

// Connect does what Protect does, and leads mail and mail programs to the active Dovecot.
func Connect(ctx context.Context, o Options) error {
	if !o.IsDryRun {
		if err := dovecot.ExcludeOldSettings(ctx, doveadm.Server{}); err != nil {
			return err
		}
	}
	return runOnHost(ctx, o, (*host).connect)
}

// Disconnect takes mailraft off this host. It must run on the passive server first. It deletes no mail.
// With the name of this host's member as a consent, it needs no running member, and does not wait.
func Disconnect(ctx context.Context, o Options) error {
	if len(o.Consents) == 0 {
		return runOnHost(ctx, o, (*host).disconnect)
	}

	h, err := newHost(ctx, o)
	if err != nil {
		return err
	}
	_ = h.readStatus() // the consent is for the day on which no member answers
	return runSteps(h.readDovecot, h.disconnect)
}

// host is this server during one command. The templates read the exported fields.
type host struct {
	Options
	ctx    context.Context
	status api.Status
	member *config.Draft
	setup  *dovecot.Setup
	saved  hostconfig.Host

	isDriver    bool     // this server runs the synchronization
	portsError  error    // why Dovecot's ports for mail programs cannot be moved
	formerAddrs []string // of a server that this command replaces

	SMTPPort, HTTPPort string
	Ports              []dovecot.UserPort
	Firewall           firewall

	hostconfig.Place // findDatabase sets it

	MovedBy int
}

// runOnHost reads the settings of this server and the status of its boundary, and calls run.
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

// newHost reads the files of mailraft on this host.
func newHost(ctx context.Context, o Options) (h *host, err error) {
	if system.Geteuid() != 0 || !program.HasUnit(firewallService) {
		return nil, errors.New("this command requires root, systemd and the mailraft package")
	}

	h = &host{Options: o, ctx: ctx, MovedBy: dovecot.MovedBy}
	if h.saved, err = hostconfig.ReadHost(); err != nil {
		return nil, err
	}
	driven, err := hostconfig.ReadSync(doveadm.Server{})
	h.isDriver = driven != nil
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
	h.Ports, h.portsError = h.setup.ListUserPorts(h.ctx)
	return nil
}

// endDryRun ends a command that has only checked, or has only shown its changes.
func (h *host) endDryRun() error {
	h.println("dry run: all checks passed; no changes made")
	return nil
}

// isBehindPostfix reports whether another program receives the mail from the Internet.
func (h *host) isBehindPostfix() bool { return h.SMTPPort != "25" }

func (h *host) findDatabase() { h.Place = hostconfig.FindPlace(h.ctx, h.status, h.member.Values.Name) }

// render returns the text that a file in /etc/mailraft should have.
func (h *host) render(path string) string {
	var text strings.Builder
	isIPv6 := func(addr string) bool { return strings.Contains(addr, ":") }
	bracket := func(addr string) string { return strings.TrimSuffix(net.JoinHostPort(addr, ""), ":") }
	functions := template.FuncMap{"isIPv6": isIPv6, "bracket": bracket, "family": hostconfig.NameFamily}
	all := template.Must(template.New("").Funcs(functions).ParseFS(hostTemplates, "files/*"))
	if err := all.ExecuteTemplate(&text, strings.TrimPrefix(path, "/etc/mailraft/"), h); err != nil {
		panic(err) // the embedded template is wrong
	}

	// A running HAProxy tells its description, and so which text it has read.
	if path == hostconfig.HAProxyFile {
		fmt.Fprintf(&text, "\nglobal\n    description %x\n", sha256.Sum256([]byte(text.String())))
	}
	return text.String()
}

// writeTemplate shows the changes of a file, and writes it if a program accepts it. That program gets the text as a file.
func (h *host) writeTemplate(path string, checker ...string) error {
	text := h.render(path)
	old, _ := system.ReadFile(path) // it may not exist yet
	printDiff(h.Out, path, string(old), text)
	if h.IsDryRun {
		return nil
	}

	// A file that its program refuses must not replace a working one, because the next boot would use it.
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

func (h *host) save() error {
	if h.IsDryRun {
		return nil
	}
	text, _ := json.Marshal(h.saved) // strings cannot fail
	return files.WriteFile(system.Path(hostconfig.HostFile), text)
}

// runSystemctl shows a command of systemd, and runs it.
func (h *host) runSystemctl(args ...string) error {
	fmt.Fprintln(h.Out, "systemctl", strings.Join(args, " "))
	if h.IsDryRun {
		return nil
	}
	return h.runProgram(append([]string{"systemctl"}, args...)...)
}

// runProgram runs another program whose output is not needed.
func (h *host) runProgram(words ...string) error {
	_, err := program.Run(h.ctx, "", words...)
	return err
}

func (h *host) printf(format string, args ...any) { fmt.Fprintf(h.Screen, format, args...) }
func (h *host) println(args ...any)               { fmt.Fprintln(h.Screen, args...) }

// runSteps runs steps until one fails.
func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
