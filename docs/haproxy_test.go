package docs_test

import (
	"regexp"
	"strings"
	"testing"
)

// haproxyEdits converts the "host connect" template into lines that an
// administrator can add to Debian's haproxy.cfg, on a host that runs neither a
// member nor Dovecot. Everything else, including the failover rules, comes
// straight from the template.
var haproxyEdits = []struct{ pattern, replacement string }{
	// Debian's file has its own "global" and "defaults" sections, so the timeouts move into our sections.
	{
		pattern:     `(?s)\A.*?(    timeout client .*?)    #.*?\n(.*?\n)\nlisten users\n    mode tcp\n.*?{{- end}}{{end}}\n`,
		replacement: "# /etc/haproxy/haproxy.cfg, at the end\nlisten imap\n    mode tcp\n    option tcplog\n    bind :143,:993\n$1$2",
	},
	{pattern: `nbsrv\(users\)`, replacement: "nbsrv(imap)"},
	{pattern: `{{\.Database\.Name}}`, replacement: "DB1"},
	// Admission control needs mailraft-host.
	{pattern: `(?s)    # Serve queued clients.*?set-priority-class int.*?\n`, replacement: ""},
	{pattern: `(?s)    # For a while after an activation.*?use_backend.*?\n`, replacement: ""},
	{pattern: ` send-proxy-v2`, replacement: ""},
	{
		pattern:     `(?s)    {{- range \.Servers}}.*?{{- end}}\n`,
		replacement: "    # One line for each copy, with its name in mailraft.\n    server a mbx1.example.org\n    server b mbx2.example.org\n",
	},
	{
		pattern:     `(?s)    # Try the local member .*`,
		replacement: "    server mx1 mx1.example.org:8125\n    server mx2 mx2.example.org:8125\n    server mx3 mx3.example.org:8125\n",
	},
}

func TestHAProxyDocument(t *testing.T) {
	const template = "mailhost/install/files/haproxy.cfg"
	text := read(t, template)
	for _, edit := range haproxyEdits {
		pattern := regexp.MustCompile(edit.pattern)
		if !pattern.MatchString(text) {
			t.Fatalf("%s no longer matches %s; adapt haproxyEdits", template, pattern)
		}
		text = pattern.ReplaceAllString(text, edit.replacement)
	}

	if strings.Contains(text, "{{") {
		t.Fatalf("%s has a new action; add its value to haproxyEdits:\n%s", template, text)
	}
	checkGenerated(t, "docs/pair/without-postfix.md", "```\n"+text+"```\n")
}
