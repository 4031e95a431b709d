package structure

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"
)

// importTable restricts what each package can import outside of tests. In each
// rule, "not" lists forbidden imports, and "only" lists the permitted imports
// from this module. Every path includes its subpackages.
var importTable = []struct {
	pkg  string
	but  []string // packages below pkg to which the rule does not apply
	not  []string
	only []string
	why  string
}{
	{pkg: "internal/mail", not: []string{"net", "os", "github.com", "golang.org", "go.etcd.io"}, only: []string{"internal/mail"}, why: "all packages use these types, so they depend on nothing"},
	{pkg: "internal/phrase", not: []string{"net", "os"}, only: []string{}, why: "only formats strings, so the state machine can use it"},
	{
		pkg:  "internal/directory",
		not:  []string{"net/http", "net/smtp", "os", "time", "sync"},
		only: []string{"internal/mail", "internal/phrase"},
		why:  "deterministic, because it runs while a log entry is applied",
	},
	{pkg: "internal", only: []string{"internal"}, why: "the vocabulary and small tools that all other folders share"},
	{pkg: "store", not: []string{"net", "math/rand"}, only: []string{"store", "internal/platform", "internal/mail"}, why: "stores of one member, which can also be read without a running boundary"},
	{pkg: "store/state", not: []string{raft}, why: "the state does not depend on the log"},
	{pkg: "store/content", not: []string{raft}, why: "content is replicated outside of the log"},
	{
		pkg:  "fsm",
		not:  []string{"net", boltdb, bbolt, goSMTP},
		only: []string{"fsm", "store", "internal/directory", "internal/mail", "internal/phrase"},
		why:  "deterministic, so it uses no network",
	},
	{pkg: "fsm/params", only: []string{"internal/directory", "internal/mail"}, why: "names, limits and defaults, which do not depend on the tables"},
	{pkg: "fsm/tables", only: []string{"fsm/params", "internal/directory", "store/state", "internal/mail"}, why: "rows and indexes without rules"},
	{pkg: "fsm/command", only: []string{"fsm/params", "fsm/tables", "internal/directory", "internal/mail"}, why: "formats of log entries without behaviour"},
	{pkg: "fsm/coverage", only: []string{"fsm/tables", "internal/mail"}, why: "sums of one member, which nothing in the state may depend on"},
	{pkg: "fsm/queue", only: []string{"fsm/params", "fsm/tables", "fsm/command", "internal/directory", "internal/mail"}, why: "queued messages, which do not depend on resubmit requests"},
	{pkg: "fsm/safetynet", only: []string{"fsm/params", "fsm/tables", "fsm/command", "fsm/queue", "internal/directory", "internal/mail"}, why: "delivered messages, which do not change databases"},
	{
		pkg: "fsm/failover",
		only: []string{
			"fsm/params", "fsm/tables", "fsm/command", "fsm/safetynet", "internal/directory", "internal/mail", "internal/phrase",
		},
		why: "databases and their copies; creates requests",
	},
	{pkg: "cluster", but: []string{"cluster/leader", "cluster/enroll", "cluster/repair"}, not: []string{Module + "/cluster/leader"}, only: []string{"cluster", "store", "internal/await", "internal/limit", "internal/files", "internal/platform", "internal/mail"}, why: "consensus does not interpret log entries"},
	{pkg: "cluster/leader", only: []string{"cluster", "fsm", "resubmit", "internal/await", "internal/mail"}, why: "makes decisions from the replicated state and proposes them"},
	{pkg: "cluster/repair", only: []string{"cluster", "fsm/command", "fsm/tables", "store/content", "internal/await", "internal/mail"}, why: "reads rows and content, but does not change messages"},
	{pkg: "cluster/pki", not: []string{raft}, only: []string{"cluster/pki", "internal/mail"}, why: "identities are checked before any other data is available"},
	{pkg: "cluster/port", not: []string{raft}, only: []string{"cluster/port", "cluster/pki", "internal/limit", "internal/mail"}, why: "distributes connections without reading them"},
	{pkg: "cluster/link", not: []string{raft}, only: []string{"cluster/link", "cluster/port", "cluster/pki", "internal/await", "internal/mail"}, why: "does not interpret requests"},
	{pkg: "cluster/transport", only: []string{"cluster/transport", "cluster/port", "cluster/pki", "internal/mail"}, why: "does not interpret the messages of Raft"},
	{pkg: "cluster/replica", not: []string{raft}, only: []string{"cluster/replica", "cluster/port", "cluster/pki", "store/content", "internal/await", "internal/mail"}, why: "content is replicated outside of the log"},
	{
		pkg: "smtpd",
		only: []string{
			"smtpd", "internal/await", "internal/directory", "internal/limit", "internal/files", "internal/metric",
			"internal/platform", "internal/mail",
		},
		why: "needs only a queue that accepts messages",
	},
	{
		pkg:  "frontend",
		only: []string{"smtpd/ingress", "admin", "internal/limit", "internal/metric", "internal/platform", "internal/mail"},
		why:  "passes bytes, and has neither keys nor state",
	},
	{pkg: "smtpd/users", not: []string{goSMTP}, only: []string{"internal/files"}, why: "checks passwords independently of SMTP"},
	{
		pkg:  "smtpd/wire",
		not:  []string{goSMTP},
		only: []string{"internal/limit", "internal/platform", "internal/mail"},
		why:  "processes the connection before the SMTP library",
	},
	{pkg: "internal/limit", only: []string{"internal/mail"}, why: "does not interpret what it limits"},
	{pkg: "internal/pressure", only: []string{"internal/mail"}, why: "computes levels; other packages measure and react"},
	{pkg: "deliver", only: []string{"deliver", "internal/await", "internal/directory", "internal/limit", "internal/files", "internal/mail"}, why: "needs only a queue with due messages that accepts results"},
	{pkg: "deliver/callout", not: []string{goSMTP}, only: []string{"deliver", "internal/directory", "internal/mail"}, why: "interprets the replies of mailbox servers, and uses a transport to get them"},
	{
		pkg:  "resubmit",
		but:  []string{"resubmit/activemanager"},
		only: []string{"internal/await", "internal/mail", "internal/pressure"},
		why:  "needs only requests and a way to propose changes",
	},
	{
		pkg:  "resubmit/activemanager",
		only: []string{"resubmit/activemanager", "internal/await", "internal/directory", "internal/mail", "internal/pressure"},
		why:  "needs only the members' reports and a way to propose changes",
	},
	{pkg: "store/backup", not: []string{raft}, only: []string{"internal/mail"}, why: "a file format that does not interpret its content"},
	{
		pkg:  "mailhost",
		not:  []string{"github.com/urfave/cli"},
		only: []string{"mailhost", "member/boundary", "member/config", "member/datadir", "admin/api", "internal"},
		why:  "gets options instead of flags, and reaches a running member only as a client",
	},
	{pkg: "mailhost/install", not: []string{Module + "/mailhost/daemon"}, why: "reaches the daemon only through systemd"},
	{pkg: "mailhost/hostconfig", only: []string{"mailhost/sshlink", "mailhost/doveadm", "mailhost/dovecot", "mailhost/drift", "mailhost/postfix", "mailhost/queuemirror", "admin/api", "internal"}, why: "is shared by the installer and the daemon"},
	{pkg: "mailhost/sshlink", only: []string{"internal"}, why: "carries streams without interpreting them"},
	{pkg: "mailhost/postfix", only: []string{"internal"}, why: "needs only the programs of Postfix"},
	{pkg: "mailhost/mariadb", only: []string{"internal"}, why: "needs only the client of MariaDB"},
	{pkg: "mailhost/userfiles", not: []string{"os/exec"}, only: []string{}, why: "touches only the files that its caller names"},
	{pkg: "mailhost/doveadm", but: []string{"mailhost/doveadm/mailbox", "mailhost/doveadm/remote"}, not: []string{"net/http"}, only: []string{"mailhost/userfiles", "internal"}, why: "runs commands without interpreting them"},
	{pkg: "mailhost/doveadm/remote", only: []string{"mailhost/sshlink", "mailhost/doveadm"}, why: "carries commands without interpreting them"},
	{pkg: "mailhost/doveadm/mailbox", only: []string{"mailhost/userfiles", "mailhost/doveadm", "internal/mail"}, why: "knows one mailbox, and no checkpoint"},
	{pkg: "mailhost/hook", not: []string{"net/http", "net/rpc", "text/template"}, only: []string{"mailhost/userfiles", "mailhost/doveadm", "mailhost/doveadm/mailbox", "internal"}, why: "must start within a few milliseconds"},
	{pkg: "cmd/mailraft-hook", only: []string{"mailhost/hook"}, why: "must start within a few milliseconds"},
	{pkg: "mailhost/dovecot", not: []string{"net/http"}, only: []string{"mailhost/sshlink", "mailhost/doveadm", "mailhost/hook", "internal"}, why: "changes settings, but no mail"},
	{pkg: "mailhost/watchdog", only: []string{"mailhost/doveadm", "mailhost/dovecot", "mailhost/mariadb", "mailhost/postfix", "admin/api", "internal"}, why: "tries the programs of its host, and leaves the judgement to the members"},
	{pkg: "mailhost/admission", only: []string{"mailhost/doveadm"}, why: "decides from the counts that it is given"},
	{pkg: "mailhost/configfile", only: []string{"internal"}, why: "handles the files of one host, and knows nothing about the link"},
	{
		pkg: "mailhost/drift",
		only: []string{
			"mailhost/configfile", "mailhost/sshlink", "mailhost/doveadm", "mailhost/dovecot", "mailhost/postfix", "admin/api", "internal",
		},
		why: "reads the programs of a server, and shows their settings to no member",
	},
	{pkg: "mailhost/queuemirror", only: []string{"internal"}, why: "shows a queue file to no member, and accepts none from a member"},
	{pkg: "mailhost/selftest", only: []string{"mailhost/hook", "mailhost/userfiles", "mailhost/doveadm/mailbox", "mailhost/doveadm", "mailhost/dovecot", "internal"}, why: "needs only the programs of Dovecot"},
	{pkg: "mailhost/replication/scheduler", only: []string{"mailhost/sshlink", "mailhost/replication", "mailhost/statedir", "mailhost/doveadm/mailbox", "mailhost/doveadm/remote", "mailhost/doveadm", "mailhost/dovecot", "admin/api", "internal"}, why: "runs on a mailbox server, and needs only the programs of Dovecot and the API"},
	{pkg: "mailhost/replication", but: []string{"mailhost/replication/scheduler"}, only: []string{"mailhost/replication", "mailhost/statedir", "mailhost/userfiles", "mailhost/doveadm/mailbox", "mailhost/doveadm", "mailhost/dovecot", "internal"}, why: "knows one mailbox, and neither rounds nor the API"},
	{pkg: "mailhost/statedir", only: []string{"internal/files"}, why: "does not interpret its files"},
	{pkg: "mailhost/replication/loss", not: []string{"os", "time"}, only: []string{"internal/mail"}, why: "decides from its input alone"},
	{pkg: "mailhost/replication/duplicate", not: []string{"os", "time"}, only: []string{"internal/mail"}, why: "decides from its input alone"},
	{
		pkg:  "admin/api",
		only: []string{"admin/api", "fsm/tables", "internal/directory", "internal/mail", "internal/phrase"},
		why:  "the only part of admin that commands need",
	},
	{pkg: "admin/view", only: []string{"admin/api", "fsm", "internal/directory", "internal/mail"}, why: "reads the state independently of HTTP"},
	{pkg: "admin/planning", not: []string{"net/http"}, only: []string{"admin/api", "fsm", "internal/mail", "internal/phrase"}, why: "describes a change without committing it"},
	{
		pkg:  "admin/directory",
		not:  []string{"net/http"},
		only: []string{"admin/api", "admin/planning", "admin/view", "fsm", "internal/directory", "internal/limit", "internal/mail", "internal/phrase"},
		why:  "plans changes independently of the HTTP server in package admin",
	},
	{
		pkg:  "admin/status",
		only: []string{"admin/api", "admin/view", "fsm", "internal/directory", "internal/logbuffer", "internal/metric", "internal/mail", "internal/phrase"},
		why:  "reports the status without changing it",
	},
	{
		pkg:  "admin/console",
		only: []string{"admin/api", "internal/await", "internal/directory", "internal/mail", "internal/phrase"},
		why:  "a client of the API, which can run without a member",
	},
	{pkg: "admin", but: []string{"admin/admintest"}, not: []string{raft, boltdb, bbolt, pebble, goSMTP, Module + "/store", Module + "/cluster", Module + "/smtpd", Module + "/deliver", Module + "/resubmit", Module + "/internal/pressure", Module + "/member"}, why: "uses only the interfaces that member provides"},
	{pkg: "member/alert", only: []string{"deliver", "fsm/tables", "member/queue", "internal/directory", "admin/api", "internal/await", "internal/files", "internal/mail"}, why: "decides when to send alerts, and sends them without the queue"},
	{
		pkg: "member/datadir",
		not: []string{"net"},
		only: []string{
			"member/config", "cluster", "fsm", "store", "internal/await", "internal/files", "internal/limit", "internal/mail",
			"internal/phrase",
		},
		why: "works on a data directory, also without a running member",
	},
	{pkg: "member/gauge", only: []string{"member/config", "cluster", "internal/pressure", "internal/await", "internal/mail"}, why: "measures resources; other packages react"},
	{pkg: "member/proposal", only: []string{"fsm/command", "fsm/tables", "internal/mail"}, why: "uses the log through an interface"},
	{
		pkg: "member/config",
		only: []string{
			"smtpd/ingress", "deliver/remote", "deliver/oauth", "deliver/inventory", "deliver/webhook", "internal/directory", "internal/files",
			"internal/platform", "internal/mail", "internal/phrase", "cluster/pki",
		},
		why: "reads the configuration and starts nothing",
	},
	{
		pkg: "member/boundary",
		only: []string{
			"fsm", "cluster", "admin/api", "member/config", "member/datadir", "member/proposal", "internal/await", "internal/files",
			"internal/limit", "internal/mail", "internal/phrase",
		},
		why: "manages identities and certificates, but no mail",
	},
	{
		pkg: "member/formation",
		only: []string{
			"fsm/command", "fsm/tables", "cluster/enroll", "cluster/pki", "admin/api", "member/boundary", "member/config", "member/datadir",
			"internal/await", "internal/mail", "internal/phrase",
		},
		why: "decides when to create or join a cluster, and opens no ports, so that the simulation can run it",
	},
	{
		pkg: "member/recovery",
		only: []string{
			"fsm", "cluster/replica", "cluster/repair", "cluster/enroll", "store", "store/backup", "admin/api", "member/boundary",
			"member/config", "member/datadir", "cluster/port", "internal/files", "internal/mail", "internal/phrase",
		},
		why: "works on a directory; only the backup needs a running member",
	},
	{pkg: "member/tracker", only: []string{"admin/view", "cluster", "member/datadir", "admin/api", "fsm/params", "fsm/tables", "store/tracking", "internal/await", "internal/directory", "internal/mail"}, why: "reads the state, and never changes it"},
	{pkg: "member/report", only: []string{"admin/api", "admin/view", "cluster", "deliver", "fsm", "resubmit/activemanager", "smtpd", "store/content", "member/config", "member/peering", "member/queue", "internal"}, why: "describes the parts of a member, and changes nothing"},
	{pkg: "member/rates", only: []string{"admin/api", "cluster", "deliver", "smtpd", "fsm/command", "fsm/tables", "internal/await", "internal/mail"}, why: "stores numbers that the member counts"},
	{
		pkg: "member/queue",
		only: []string{
			"fsm", "cluster", "store/content", "deliver", "internal/await", "internal/directory", "internal/limit",
			"internal/pressure", "smtpd", "member/proposal", "internal/mail",
		},
		why: "implements the interfaces of smtpd and deliver",
	},
	{pkg: "member/copies", only: []string{"fsm", "cluster", "deliver", "resubmit/activemanager", "internal/directory", "internal/pressure", "internal/await", "internal/mail"}, why: "reports about copies, and changes nothing"},
	{
		pkg: "member/settingsfile",
		only: []string{
			"admin/api", "cluster/link", "cluster/pki", "fsm/failover", "fsm/params", "fsm/tables",
			"internal/await", "internal/limit", "internal/mail", "internal/phrase",
		},
		why: "decides which file to apply, and leaves the planning to admin",
	},
	{pkg: "member/statehash", only: []string{"admin/api", "cluster/link", "cluster/pki", "fsm", "internal/await", "internal/mail"}, why: "compares states, and changes no replicated row"},
	{pkg: "member", not: []string{Module + "/cmd"}, why: "commands use member, not the reverse"},
	{pkg: "cmd", but: []string{"cmd/mailraft/loopback"}, not: []string{raft, boltdb, bbolt, pebble, goSMTP}, only: []string{"cmd", "member", "admin/api", "admin/console", "frontend", "smtpd/users", "mailhost", "internal", "store/backup", "internal/mail"}, why: "commands use complete components from other packages"},
}

// restrictedModules lists which packages may import each module outside of tests.
var restrictedModules = []struct {
	module string
	in     []string
	why    string
}{
	{raft, []string{"fsm", "cluster", "store/raftlog", "member", "lab", "admin/admintest", "cmd/mailraft/loopback", "internal/ledger"}, "other packages do not depend on the consensus library"},
	{boltdb, []string{"store/raftlog"}, "only one package accesses the file"},
	{bbolt, []string{"store/raftlog"}, "only one package accesses the file"},
	{pebble, []string{"store", "fsm", "member", "lab", "admin/admintest", "cmd/mailraft/loopback", "internal/ledger"}, "other packages use store/state"},
	{goSMTP, []string{"smtpd", "deliver", "lab", "admin/admintest", "cmd/mailraft/loopback", "internal/ledger"}, "other packages use mail.Reply"},
	{"github.com/emersion/go-imap", []string{"deliver/inventory", "lab", "admin/admintest", "cmd/mailraft/loopback", "internal/ledger"}, "only one package reads mailboxes by IMAP"},
	{"github.com/hanwen/go-fuse", []string{"lab/powercut"}, "only a test needs it"},
	{Module + "/deliver/mailbox", []string{"lab"}, "this LMTP server is only safe for tests"},
	{"github.com/chromedp", []string{"lab/internal/browser", "lab/e2e"}, "only tests need a browser"},
	{"log", nil, "logging is an hclog.Logger that the caller provides"},
	{"log/slog", nil, "logging is an hclog.Logger that the caller provides"},

	// In importTable, allowing a package also allows its subpackages. These three
	// are built on top of their parents, so they need tighter rules.
	{Module + "/mailhost/doveadm/mailbox", []string{"mailhost/hook", "mailhost/replication", "mailhost/selftest", "mailhost/install", "mailhost/daemon", "mailhost/hosttest", "cmd", "lab"}, "other packages don't access mail"},
	{Module + "/mailhost/doveadm/remote", []string{"mailhost/replication/scheduler", "mailhost/install", "mailhost/daemon", "mailhost/hosttest", "cmd", "lab"}, "other packages don't depend on how commands reach the peer"},
	{Module + "/mailhost/replication/scheduler", []string{"mailhost/install", "mailhost/daemon", "mailhost/hosttest", "cmd", "lab"}, "the scheduler uses replication, not the reverse"},
}

const (
	raft   = "github.com/hashicorp/raft"
	boltdb = "github.com/hashicorp/raft-boltdb"
	bbolt  = "go.etcd.io/bbolt"
	pebble = "github.com/cockroachdb/pebble"
	goSMTP = "github.com/emersion/go-smtp"
)

func TestImports(t *testing.T) {
	tree := ReadTree(t)
	for _, f := range tree {
		if f.IsTest {
			continue
		}
		for _, imp := range f.Imports {
			for _, rule := range importTable {
				if !IsWithin(f.Dir, rule.pkg) || IsWithin(f.Dir, rule.but...) {
					continue
				}
				own, ours := strings.CutPrefix(imp, Module+"/")
				// Forbidding a host, such as github.com, doesn't forbid this module.
				isForbidden := slices.ContainsFunc(rule.not, func(not string) bool {
					return IsWithin(imp, not) && ours == IsWithin(not, Module)
				})
				if isForbidden || ours && rule.only != nil && !IsWithin(own, rule.only...) {
					t.Errorf("%s imports %s; %s must not: %s", f.Path, imp, rule.pkg, rule.why)
				}
			}
			for _, rule := range restrictedModules {
				// Compare the whole path, because raft-boltdb is not part of raft, and log/slog is not part of log.
				if (imp == rule.module || strings.HasPrefix(imp, rule.module+"/v")) && !IsWithin(f.Dir, rule.in...) {
					t.Errorf("%s imports %s, which is for %q: %s", f.Path, imp, rule.in, rule.why)
				}
			}
		}
	}
}

// Only the "host" and "dovecot" commands may use mailhost, so that the other
// commands can be read and changed without it.
func TestOnlyHostCommandsImportMailhost(t *testing.T) {
	for _, f := range ReadTree(t) {
		isHostCommand := strings.HasPrefix(f.Path, "cmd/mailraft/host") || strings.HasPrefix(f.Path, "cmd/mailraft/dovecot")
		if !IsWithin(f.Dir, "cmd/mailraft") || isHostCommand {
			continue
		}
		for _, imp := range f.Imports {
			if IsWithin(imp, Module+"/mailhost") {
				t.Errorf("%s imports %s, which is for host*.go and dovecot*.go", f.Path, imp)
			}
		}
	}
}

// The state machine must reach the same state on every member and on every
// replay, so these packages can't use the clock, randomness or the environment.
var (
	deterministic = []string{"internal/mail", "internal/phrase", "internal/directory", "fsm", "store"}

	randomImports = []string{"math/rand", "math/rand/v2", "crypto/rand"}
	forbidden     = map[string][]string{
		"time": {"Now", "Since", "Until", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Sleep", "Local", "LoadLocation"},
		"os":   {"Getenv", "LookupEnv", "Environ", "ExpandEnv", "Hostname", "Getpid", "Getwd"},
	}
	exceptions = []struct{ pkg, use, why string }{
		{"store/raftlog", "time.NewTicker", "the watchdog detects a hanging disk; this does not affect stored data"},
		{"store/tracking", "time.After", "limits how often a full disk is tried; this does not affect stored data"},
	}
)

func TestDeterministicPackages(t *testing.T) {
	used := map[string]bool{}
	for _, f := range ReadTree(t) {
		if f.IsTest || !IsWithin(f.Dir, deterministic...) {
			continue
		}
		for _, imp := range f.Imports {
			if slices.Contains(randomImports, imp) {
				t.Errorf("%s imports %s", f.Path, imp)
			}
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			sel, ok := n.(*ast.SelectorExpr)
			if !ok {
				return true
			}
			x, ok := sel.X.(*ast.Ident)
			if !ok || !slices.Contains(forbidden[f.Names[x.Name]], sel.Sel.Name) {
				return true
			}
			use := f.Names[x.Name] + "." + sel.Sel.Name
			for _, e := range exceptions {
				if e.pkg == f.Dir && e.use == use {
					used[e.pkg+e.use] = true
					return true
				}
			}
			t.Errorf("%s: %s", f.Locate(sel), use)
			return true
		})
	}
	for _, e := range exceptions {
		if !used[e.pkg+e.use] {
			t.Errorf("%s no longer needs its exception for %s", e.pkg, e.use)
		}
	}
}

const (
	maxFunc      = 100
	maxFile      = 600
	maxInterface = 3
)

// largeInterfaces lists the interfaces that may exceed maxInterface, and why.
var largeInterfaces = map[string]string{
	"cluster/replica.Sink": "a writer for content needs all steps from the first byte to the sync",
	"deliver.Queue":        "whoever provides a job must also say whether it and its destination are still valid",
	"member/queue.State":   "besides reading the state, a schedule needs three ways to avoid rereading it",
	"store/raftlog.Bolt":   "implements both store interfaces of hashicorp/raft",
}

func TestSizes(t *testing.T) {
	for _, f := range ReadTree(t) {
		if f.IsTest {
			continue
		}
		if n := f.Positions.File(f.Syntax.Pos()).LineCount(); n > maxFile {
			t.Errorf("%s has %d lines; the limit is %d", f.Path, n, maxFile)
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if l := f.Positions.Position(n.End()).Line - f.Positions.Position(n.Pos()).Line + 1; l > maxFunc {
					t.Errorf("%s: %s has %d lines; the limit is %d", f.Locate(n), n.Name.Name, l, maxFunc)
				}
			case *ast.TypeSpec:
				i, ok := n.Type.(*ast.InterfaceType)
				if ok && len(i.Methods.List) > maxInterface && largeInterfaces[f.Dir+"."+n.Name.Name] == "" {
					t.Errorf("%s: interface %s has %d methods; the limit is %d", f.Locate(n), n.Name.Name, len(i.Methods.List), maxInterface)
				}
			}
			return true
		})
	}
}

// Lines are limited to maxLine columns, counting a tab as four. A line
// containing one long string is exempt, so that the string can still be found
// with grep.
const (
	maxLine         = 140
	minLongString   = 80
	maxBesideString = 30 // other characters allowed on a long string's line, such as a field name
)

var stringLiteral = regexp.MustCompile(`"(?:\\.|[^"\\])*"|` + "`[^`]*`")

func TestLineWidth(t *testing.T) {
	for _, f := range ReadTree(t) {
		if f.IsTest {
			continue
		}
		for i, line := range strings.Split(f.Text, "\n") {
			width := utf8.RuneCountInString(line) + 3*strings.Count(line, "\t")
			if width > maxLine && !isOneString(line) {
				t.Errorf("%s:%d has %d columns; the limit is %d", f.Path, i+1, width, maxLine)
			}
		}
	}
}

func isOneString(line string) bool {
	longest := 0
	for _, literal := range stringLiteral.FindAllString(line, -1) {
		longest = max(longest, len(literal))
	}
	return longest >= minLongString && len(strings.TrimSpace(line))-longest <= maxBesideString
}

// openAddress matches wildcard listen addresses, which only the operator may choose.
var openAddress = regexp.MustCompile(`\b0\.0\.0\.0|^\[::\]:|^:\d+$`)

func TestNoOpenListener(t *testing.T) {
	for _, f := range ReadTree(t) {
		if f.Path == "internal/structure/structure_test.go" {
			continue
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			lit, ok := n.(*ast.BasicLit)
			if !ok || lit.Kind != token.STRING {
				return true
			}
			if s, err := strconv.Unquote(lit.Value); err == nil && openAddress.MatchString(s) {
				t.Errorf("%s: %s accepts connections from every network", f.Locate(lit), lit.Value)
			}
			return true
		})
	}
}
