package docs_test

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mailraft/internal/mail/reply"
	"mailraft/internal/structure"
)

var rewrite = flag.Bool("rewrite", false, "write the generated parts of documents")

// endMark ends a generated part, unless that part is the end of its document.
const endMark = "<!-- end -->\n"

// checkGenerated compares the generated part of a document with text. With -rewrite, it
// replaces that part.
func checkGenerated(t *testing.T, path, text string) {
	t.Helper()
	command := "go test ./docs -run " + t.Name() + " -rewrite"
	mark := "<!-- made by " + command + " -->\n"
	old := read(t, path)
	head, rest, ok := strings.Cut(old, mark)
	if _, tail, hasTail := strings.Cut(rest, endMark); hasTail {
		text += endMark + tail
	}

	switch {
	case !ok:
		t.Fatalf("%s: no line %s", path, mark)
	case head+mark+text == old:
	case !*rewrite:
		t.Fatalf("%s is out of date: %s", path, command)
	default:
		if err := os.WriteFile(path, []byte(head+mark+text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// stages contains the stages in the order of a dialogue.
var stages = []reply.Stage{
	reply.Connect, reply.Any, reply.Hello, reply.StartTLS, reply.Auth, reply.MailFrom,
	reply.RcptTo, reply.Data, reply.Chunk, reply.Message, reply.Other,
}

func TestRepliesDocument(t *testing.T) {
	definitions := readDefinitions(t)
	var b strings.Builder
	for _, stage := range stages {
		fmt.Fprintf(&b, "\n## %s\n\n| reply | text | when |\n|---|---|---|\n", stage)
		var rows []*reply.Entry
		for _, e := range reply.All() {
			if e.At == stage {
				rows = append(rows, e)
			}
		}
		slices.SortFunc(rows, func(x, y *reply.Entry) int {
			return cmp.Or(cmp.Compare(x.Code, y.Code), cmp.Compare(x.Enhanced, y.Enhanced), cmp.Compare(x.Text, y.Text))
		})
		for _, e := range rows {
			text := strings.NewReplacer("%s", "…", "%v", "…", "%d", "n", "<", "&lt;", "|", `\|`).Replace(e.Text)
			when := definitions[e.Text+e.Enhanced].when
			if e.Limit != "" && !strings.Contains(when, "`"+e.Limit+"`") {
				when += " (`" + e.Limit + "`)"
			}
			fmt.Fprintf(&b, "| %s | %s | %s |\n", strings.TrimSpace(fmt.Sprint(e.Code, " ", e.Enhanced)), text, when)
		}
	}
	checkGenerated(t, "docs/reference/smtp-replies.md", b.String())
}

func TestRepliesAreValid(t *testing.T) {
	definitions := readDefinitions(t)
	seen := map[string]bool{}
	for _, e := range reply.All() {
		line := e.Reply(make([]any, strings.Count(e.Text, "%"))...).String()
		switch {
		case e.Text == "" || definitions[e.Text+e.Enhanced].when == "" || !slices.Contains(stages, e.At):
			t.Errorf("%s: text, stage or condition is missing", line)
		case e.Enhanced == "" && e.Code >= 400, e.Enhanced != "" && e.Enhanced[0] != line[0]:
			t.Errorf("%s: the enhanced status code does not match the code (RFC 3463 §2)", line)
		case len(line) > 400 || strings.ContainsAny(e.Text, "\r\n"):
			t.Errorf("%s: too long for one line (RFC 5321 §4.5.3.1.5)", line)
		case seen[e.Text] && e.Text != "%s":
			t.Errorf("%s: two replies have the same text, so they cannot be told apart", line)
		}
		seen[e.Text] = true
	}
}

// replyingPackages lists the packages and files that create replies for SMTP clients.
var replyingPackages = []string{"smtpd", "frontend", "member/queue", "fsm/queue/accept.go", "internal/directory/verify.go"}

// Replies to clients must be defined in internal/mail/reply. Otherwise docs/reference/smtp-replies.md would not list
// them.
func TestRepliesComeFromTheTable(t *testing.T) {
	for _, f := range structure.ReadTree(t) {
		if f.IsTest || !structure.IsWithin(f.Path, replyingPackages...) {
			continue
		}
		ast.Inspect(f.Syntax, func(n ast.Node) bool {
			var made ast.Expr
			switch n := n.(type) {
			case *ast.CallExpr:
				made = n.Fun
			case *ast.CompositeLit:
				made = n.Type
			}
			sel, ok := made.(*ast.SelectorExpr)
			if !ok || sel.Sel.Name != "Replyf" && sel.Sel.Name != "Reply" {
				return true
			}
			if x, ok := sel.X.(*ast.Ident); ok && f.Names[x.Name] == structure.Module+"/internal/mail" {
				t.Errorf("%s: this reply is not defined in internal/mail/reply", f.Locate(n))
			}
			return true
		})
	}
}

// A test must produce every reply. It is expected by a dialogue in testdata/smtp, returned by
// the state machine in testdata/fsm, or named in a test. Replies that a dialogue lets the
// queue return do not count.
func TestRepliesAreTested(t *testing.T) {
	if testing.Short() {
		t.Skip("reads the whole source")
	}

	tested := map[*reply.Entry]bool{}
	findTestedReplies(t, tested)
	named := map[string]bool{}
	use := regexp.MustCompile(`\breply\.([A-Z]\w*)\b`)
	names := readDefinitions(t)
	for _, f := range structure.ReadTree(t) {
		if f.IsTest {
			for _, m := range use.FindAllStringSubmatch(f.Text, -1) {
				named[m[1]] = true
			}
		}
	}
	if len(names) < len(reply.All()) {
		t.Errorf("%d names for %d replies", len(names), len(reply.All()))
	}
	for _, e := range reply.All() {
		if name := names[e.Text+e.Enhanced].name; !tested[e] && !named[name] {
			t.Errorf("no test produces %s: %d %s %s", name, e.Code, e.Enhanced, e.Text)
		}
	}
}

func findTestedReplies(t *testing.T, tested map[*reply.Entry]bool) {
	replyPrefixes := map[string]string{"testdata/smtp/*.txt": "S: ", "testdata/fsm/*.txt": "    "}
	for pattern, replyPrefix := range replyPrefixes {
		paths, err := filepath.Glob(pattern)
		if err != nil || len(paths) == 0 {
			t.Fatalf("%s: %v", pattern, err)
		}
		for _, p := range paths {
			scripted := ""
			for line := range strings.Lines(read(t, p)) {
				line = strings.TrimRight(line, "\n")
				if strings.HasPrefix(line, "Q: ") {
					scripted += line + "\n"
				}
				text, expected := strings.CutPrefix(line, replyPrefix)
				if !expected || strings.Contains(scripted, text) {
					continue
				}
				if e := findUnique(text); e != nil {
					tested[e] = true
				}
			}
		}
	}
}

// findUnique returns the only entry that matches text, or nil if there are several or none.
func findUnique(text string) (one *reply.Entry) {
	if e, ok := reply.Find(text); ok {
		return e
	}
	for _, e := range reply.All() {
		line := strings.TrimSpace(fmt.Sprint(e.Code, " ", e.Enhanced))
		head, _, _ := strings.Cut(line+" "+e.Text, "%")
		if len(text) < len(line)+5 || !strings.HasPrefix(head, text) && !strings.HasPrefix(text, head) {
			continue
		}
		if one != nil {
			return nil
		}
		one = e
	}
	return one
}

// definition is what the source of internal/mail/reply says about a reply.
type definition struct {
	name string // of the variable
	when string // condition, from the doc comment; empty if the comment has another form
}

var (
	definitionText = regexp.MustCompile(`((?:\t//.*\n)*)\t(\w+) += define\(\w+, \d+, "([\d.]*)",\s+("(?:\\.|[^"\\])*")`)
	conditionText  = regexp.MustCompile(`^(\w+) is sent (?:when|for) (.+)\.$`)
)

// readDefinitions returns the definitions of all replies by their text and enhanced code.
func readDefinitions(t *testing.T) map[string]definition {
	all := map[string]definition{}
	for _, f := range structure.ReadTree(t) {
		if f.Dir != "internal/mail/reply" {
			continue
		}
		for _, m := range definitionText.FindAllStringSubmatch(f.Text, -1) {
			comment := strings.Join(strings.Fields(strings.ReplaceAll(m[1], "\t//", "")), " ")
			d := definition{name: m[2]}
			if condition := conditionText.FindStringSubmatch(comment); condition != nil && condition[1] == d.name {
				d.when = condition[2]
			}
			text, _ := strconv.Unquote(m[4])
			all[text+m[3]] = d
		}
	}
	return all
}

var libraryReply = regexp.MustCompile(`(?:writeResponse|protocolError)\((\d{3}), (?:EnhancedCode\{[\d, ]+\}|NoEnhancedCode), (?:fmt\.Sprintf\()?"([^"]+)"`)

// unreachableReplies lists the replies of the SMTP library that clients never get, with the reason.
var unreachableReplies = map[string]string{
	"Error: bad syntax":                        "smtpd/wire answers empty lines and unknown commands",
	"Bad command":                              "smtpd/wire answers empty lines and unknown commands",
	"Syntax errors, %v command unrecognized":   "smtpd/wire answers empty lines and unknown commands",
	"%v command not implemented":               "listed for EXPN and HELP; smtpd/wire answers other commands",
	"Too many errors. Quiting now":             "smtpd/wire answers the commands that cause it",
	"This is a LMTP server, use LHLO":          "the server does not use LMTP",
	"This is not a LMTP server":                "smtpd/wire rejects LHLO",
	"Hello %s":                                 "smtpd/wire answers EHLO and HELO",
	"Please introduce yourself first.":         "smtpd/wire asks for EHLO first",
	"MAIL not allowed during message transfer": "smtpd/wire handles BDAT",
	"RCPT not allowed during message transfer": "smtpd/wire handles BDAT",
	"DATA not allowed during message transfer": "smtpd/wire handles BDAT",
	"DATA not allowed for BINARYMIME messages": "BINARYMIME is not offered",
	"Missing chunk size argument":              "smtpd/wire handles BDAT",
	"Too many arguments":                       "smtpd/wire handles BDAT",
	"Unknown BDAT argument":                    "smtpd/wire handles BDAT",
	"Malformed size argument":                  "smtpd/wire handles BDAT",
	"Continue":                                 "smtpd/wire handles BDAT",
	"Max message size exceeded":                "smtpd checks this limit",
	"Maximum limit of %v recipients reached":   "smtpd checks this limit",
	"SMTPUTF8 is not implemented":              "SMTPUTF8 is offered",
	"RET is not implemented":                   "DSN is offered",
	"ENVID is not implemented":                 "DSN is offered",
	"NOTIFY is not implemented":                "DSN is offered",
	"ORCPT is not implemented":                 "DSN is offered",
	"Malformed AUTH parameter value":           "smtpd/wire removes the parameter",
	"Malformed AUTH parameter mailbox":         "smtpd/wire removes the parameter",
	"Malformed ENVID parameter value":          "smtpd/wire corrects or removes the parameter",
	"Malformed ORCPT parameter value":          "smtpd/wire corrects or removes the parameter",
	"Malformed RRVS parameter value":           "RRVS is not offered",
	"Malformed BY parameter value":             "DELIVERBY is not offered",
	"BY parameter is below server minimum":     "DELIVERBY is not offered",
	"Malformed MT-PRIORITY parameter value":    "MT-PRIORITY is not offered",
	"MT-PRIORITY is outside valid range":       "MT-PRIORITY is not offered",
	"Already running in TLS":                   "smtpd/wire handles STARTTLS",
	"TLS not supported":                        "smtpd/wire handles STARTTLS",
	"Ready to start TLS":                       "smtpd/wire handles STARTTLS",
	"Handshake error":                          "smtpd/wire handles STARTTLS",
	"Too long line, closing connection":        "smtpd/wire limits the length of lines",
	"Connection error, sorry":                  "smtpd/wire reports connection errors as end of file",
	"Too busy. Try again later.":               "smtpd limits the number of connections",
	"%v %s Service Ready":                      "the greeting, which is listed with its real text",
	"Already authenticated":                    "the library does not offer AUTH",
	"Missing parameter":                        "the library does not offer AUTH",
	"TLS is required":                          "the library does not offer AUTH",
	"Invalid base64 data":                      "the library does not offer AUTH",
	"Negotiation cancelled":                    "the library does not offer AUTH",
	"Authentication succeeded":                 "the library does not offer AUTH",
}

// Every reply of the SMTP library must be defined in internal/mail/reply, or be listed in unreachableReplies.
func TestLibraryReplies(t *testing.T) {
	out, err := exec.Command("go", "list", "-f", "{{.Dir}}", "github.com/emersion/go-smtp").Output()
	if err != nil {
		t.Fatalf("find the source of the library: %v", err)
	}
	dir := strings.TrimSpace(string(out))
	seen := 0
	for _, file := range []string{"conn.go", "server.go"} {
		for _, m := range libraryReply.FindAllStringSubmatch(read(t, filepath.Join(dir, file)), -1) {
			seen++
			code, _ := strconv.Atoi(m[1])
			if listed := reply.FindLibrary(code, m[2]) != nil; listed == (unreachableReplies[m[2]] != "") {
				t.Errorf("reply %d %s of the library: defined in internal/mail/reply: %t, reason why it is never sent: %q", code, m[2], listed, unreachableReplies[m[2]])
			}
		}
	}
	if seen < 80 {
		t.Errorf("found only %d replies of the library", seen)
	}
}
