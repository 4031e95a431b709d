package docs_test

import (
	"fmt"
	"go/ast"
	"go/token"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"mailraft/internal/structure"
)

// metricGroups are the parts of docs/metrics.md, with the packages that define their metrics.
var metricGroups = []struct{ title, dir string }{
	{"Boundary and member", "admin/status"},
	{"SMTP", "smtpd/ingress"},
	{"Delivery, milters and stored content", "member"},
	{"Front ends", "frontend"},
}

// docs/metrics.md lists the metrics that the source describes. A test in member compares it with the metrics of a
// running member.
func TestMetricsDocument(t *testing.T) {
	const path = "docs/metrics.md"
	const mark = "<!-- made by go test ./docs -run TestMetricsDocument -rewrite -->\n"
	old := read(t, path)
	head, _, ok := strings.Cut(old, mark)
	if !ok {
		t.Fatalf("%s: no line %s", path, mark)
	}
	tree := structure.ReadTree(t)
	var b strings.Builder
	b.WriteString(head + mark)
	for _, g := range metricGroups {
		var rows []string
		for _, f := range tree {
			if f.Dir == g.dir && !f.IsTest {
				rows = append(rows, metricRows(f)...)
			}
		}
		if len(rows) == 0 {
			t.Errorf("%s describes no metrics", g.dir)
		}
		slices.Sort(rows)
		fmt.Fprintf(&b, "\n## %s\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n%s", g.title, strings.Join(rows, ""))
	}
	if b.String() == old {
		return
	}
	if !*rewrite {
		t.Fatalf("%s is out of date; run: go test ./docs -run TestMetricsDocument -rewrite", path)
	}
	if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// metricRows returns a row for each description of a metric in a file. Each package has a function that adds a prefix
// to the name and calls prometheus.NewDesc.
func metricRows(f *structure.File) (rows []string) {
	function, prefix := "", ""
	for _, d := range f.Syntax.Decls {
		fn, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		ast.Inspect(fn, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok && isSelector(call.Fun, "prometheus", "NewDesc") {
				if sum, ok := call.Args[0].(*ast.BinaryExpr); ok {
					function, prefix = fn.Name.Name, literal(sum.X)
				}
			}
			return true
		})
	}
	ast.Inspect(f.Syntax, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok || function == "" {
			return true
		}
		if name, ok := call.Fun.(*ast.Ident); !ok || name.Name != function {
			return true
		}
		var labels []string
		for _, a := range call.Args[2:] {
			labels = append(labels, "`"+literal(a)+"`")
		}
		name := prefix + literal(call.Args[0])
		rows = append(rows, fmt.Sprintf("| `%s` | %s | %s | %s |\n", name, metricType(name), strings.Join(labels, ", "), literal(call.Args[1])))
		return true
	})
	return rows
}

// metricType returns the type of a metric. By the conventions of Prometheus, the names of counters end with _total.
func metricType(name string) string {
	switch {
	case strings.HasSuffix(name, "_total"):
		return "counter"
	case name == "mailraft_smtp_commit_seconds":
		return "histogram"
	}
	return "gauge"
}

func isSelector(e ast.Expr, pkg, name string) bool {
	s, ok := e.(*ast.SelectorExpr)
	if !ok || s.Sel.Name != name {
		return false
	}
	x, ok := s.X.(*ast.Ident)
	return ok && x.Name == pkg
}

func literal(e ast.Expr) string {
	lit, ok := e.(*ast.BasicLit)
	if !ok || lit.Kind != token.STRING {
		return ""
	}
	s, _ := strconv.Unquote(lit.Value)
	return s
}
