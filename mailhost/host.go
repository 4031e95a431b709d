package mailhost

import (
	"cmp"
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"text/template"

	"mailraft/admin/api"
	"mailraft/internal/files"
	"mailraft/internal/program"
	"mailraft/mailhost/doveadm"
	"mailraft/mailhost/dovecot"
	"mailraft/mailhost/postfix"
	"mailraft/member/config"
)

// Many sites own two servers, each with Postfix, Dovecot and a member. The commands "mailraft host" connect these programs on
// one server, and disconnect them. They show each change, and can be repeated. This file has their common code, and the firewall.

const (
	hostFile     = "/etc/mailraft/host.json"
	firewallFile = "/etc/mailraft/firewall.nft"
	haproxyFile  = "/etc/mailraft/haproxy.cfg"

	firewallService = "mailraft-firewall"
	haproxyService  = "mailraft-haproxy"

	usualDoveadmPort = 12345
)

//go:embed files
var hostTemplates embed.FS

// Options are what Protect, Connect, Compare and Disconnect need from the command line.
type Options struct {
	// Allow lists further addresses and networks that may use the closed ports. If it is empty, the last list stays.
	Allow []string
	// Consent must be the name of this host's member if HasConsent is set. Disconnect then needs no running member, and does not wait.
	Consent    string
	HasConsent bool
	IsDryRun   bool // Disconnect has no dry run
	// Accept has the names of the differences that Compare accepts. With AcceptsAll, it accepts all that it finds.
	Accept     []string
	AcceptsAll bool

	Screen io.Writer // for messages; it may replace control characters
	Out    io.Writer // for the lines of files, which keep their tabs
	// ReadStatus asks a member for the status of the boundary.
	ReadStatus func() (api.Status, error)
}

// Protect closes the ports that only members may use.
func Protect(ctx context.Context, o Options) error { return runOnHost(ctx, o, (*host).protect) }

// Connect does what Protect does, and leads mail and mail programs to the active Dovecot.
func Connect(ctx context.Context, o Options) error { return runOnHost(ctx, o, (*host).connect) }

// Disconnect takes mailraft off this host. It must run on the passive server first. It deletes no mail.
func Disconnect(ctx context.Context, o Options) error { return runOnHost(ctx, o, (*host).disconnect) }

// host is this server during one command. The templates read the exported fields.
type host struct {
	Options
	ctx    context.Context
	status api.Status
	member *config.Draft
	setup  *dovecot.Setup
	saved  savedHost

	SMTPPort, HTTPPort string
	Ports              []dovecot.UserPort
	Allowed, Closed    []string // addresses and ports of the firewall

	// findDatabase sets these.
	Database   api.Database
	Servers    []mailboxServer // this host comes first
	hasOwnCopy bool

	MovedBy int
}

// savedHost is the content of hostFile.
type savedHost struct {
	Allow   []string         `json:"allow,omitempty"`
	Postfix postfix.Settings `json:"postfix,omitempty"` // the values before "host connect"

	// These name the pair. They are kept here, so that the service knows the other server while no member answers.
	Database string          `json:"database,omitempty"`
	Servers  []mailboxServer `json:"servers,omitempty"` // this host comes first
}

// readSavedHost returns what earlier commands have saved, or the zero value if there were none.
func readSavedHost() (saved savedHost, err error) {
	text, err := os.ReadFile(hostFile)
	if errors.Is(err, fs.ErrNotExist) {
		return saved, nil
	}
	if err := cmp.Or(err, json.Unmarshal(text, &saved)); err != nil {
		return saved, fmt.Errorf("read %s: %w", hostFile, err)
	}
	return saved, nil
}

// mailboxServer is a host with a member, and with a copy of the database.
type mailboxServer struct{ Copy, Addr string }

// runOnHost reads the settings of this host, and calls run.
func runOnHost(ctx context.Context, o Options, run func(*host) error) (err error) {
	h := &host{Options: o, ctx: ctx, MovedBy: dovecot.MovedBy}
	if os.Geteuid() != 0 || !program.HasUnit(firewallService) {
		return errors.New("this command needs root, systemd and the package of mailraft")
	}

	if h.saved, err = readSavedHost(); err != nil {
		return err
	}
	if h.status, err = h.ReadStatus(); err != nil && !h.HasConsent {
		return err
	}
	if h.member, err = config.LoadDraft(config.DefaultPath); err != nil {
		return ConfigError{err}
	}
	if h.setup, err = dovecot.NewSetup(ctx, doveadm.Server{}); err != nil {
		return err
	}
	if h.Ports, err = h.setup.ListUserPorts(ctx); err != nil {
		return ConfigError{err}
	}

	_, h.SMTPPort, _ = net.SplitHostPort(h.member.Values.SMTP.Listen)
	_, h.HTTPPort, _ = net.SplitHostPort(h.member.Values.HTTP.Listen)
	if h.SMTPPort == "" || h.HTTPPort == "" {
		return ConfigError{fmt.Errorf("%s must set listen in [smtp] and in [http]", config.DefaultPath)}
	}

	if err := run(h); err != nil || !h.IsDryRun {
		return err
	}
	h.println("dry run: nothing was changed")
	return nil
}

// isBehindPostfix reports whether another program receives the mail from the Internet.
func (h *host) isBehindPostfix() bool { return h.SMTPPort != "25" }

// findDatabase finds the first database with a copy on this host, or else the last one, and its copies on the hosts of members.
func (h *host) findDatabase() { h.findDatabaseOf(h.member.Values.Name) }

// findDatabaseOf is findDatabase for a caller that has not read the configuration of the member.
func (h *host) findDatabaseOf(member string) {
	for _, db := range h.status.Databases {
		h.Database, h.Servers, h.hasOwnCopy = db, nil, false
		for _, c := range db.Copies {
			u, err := url.Parse(c.Addr)
			if err != nil {
				continue // the path of a Maildir
			}
			addrs, _ := net.DefaultResolver.LookupHost(h.ctx, u.Hostname()) // without an address, the copy is on no member's host
			for _, m := range h.status.Members {
				switch addr, _, _ := net.SplitHostPort(m.Address); {
				case !slices.Contains(addrs, addr):
				case m.Name == member:
					h.Servers, h.hasOwnCopy = slices.Insert(h.Servers, 0, mailboxServer{Copy: c.Name, Addr: addr}), true
				default:
					h.Servers = append(h.Servers, mailboxServer{Copy: c.Name, Addr: addr})
				}
			}
		}
		if h.hasOwnCopy {
			return
		}
	}
}

// writeTemplate shows the changes of a file, and writes it if a program accepts it. That program gets the text as a file.
func (h *host) writeTemplate(path string, checker ...string) error {
	var text strings.Builder
	isIPv6 := func(addr string) bool { return strings.Contains(addr, ":") }
	bracket := func(addr string) string { return strings.TrimSuffix(net.JoinHostPort(addr, ""), ":") }
	all := template.Must(template.New("").Funcs(template.FuncMap{"isIPv6": isIPv6, "bracket": bracket}).ParseFS(hostTemplates, "files/*"))
	if err := all.ExecuteTemplate(&text, strings.TrimPrefix(path, "/etc/mailraft/"), h); err != nil {
		return err
	}
	old, _ := os.ReadFile(path) // it may not exist yet
	h.showChange(path, string(old), text.String())
	if h.IsDryRun {
		return nil
	}
	defer os.Remove(path + ".new")
	if err := files.WriteFile(path+".new", []byte(text.String())); err != nil {
		return err
	}
	if err := h.runProgram(append(checker, path+".new")...); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func (h *host) showChange(name, old, text string) {
	if old != text {
		h.printf("\n%s\n", name)
		printMissingLines(h.Out, "- ", old, text)
		printMissingLines(h.Out, "+ ", text, old)
	}
}

func (h *host) save() error {
	if h.IsDryRun {
		return nil
	}
	text, _ := json.Marshal(h.saved) // strings cannot fail
	return files.WriteFile(hostFile, text)
}

// runSystemctl shows a command of systemd, and runs it.
func (h *host) runSystemctl(args ...string) error {
	h.println("systemctl", strings.Join(args, " "))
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
