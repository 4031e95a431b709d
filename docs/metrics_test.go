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

// metricGroups are the parts of docs/reference/metrics.md, with the packages that define their metrics.
var metricGroups = []struct{ title, dir string }{
	{"Boundary and member", "admin/status"},
	{"SMTP", "smtpd/ingress"},
	{"Delivery, milters and stored content", "member/report"},
	{"Front ends", "frontend"},
}

// docs/reference/metrics.md lists the metrics that the source describes. A test in member compares it with the metrics of a
// running member.
func TestMetricsDocument(t *testing.T) {
	const path = "docs/reference/metrics.md"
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
		fmt.Fprintf(&b, "\n## %s\n\n| Metric | Meaning |\n|---|---|\n%s", g.title, strings.Join(rows, ""))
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

// metricRows returns a row for each call of a method of metric.Writer in a file.
func metricRows(f *structure.File) (rows []string) {
	if !slices.Contains(f.Imports, structure.Module+"/internal/metric") {
		return nil
	}
	ast.Inspect(f.Syntax, func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok || !slices.Contains([]string{"Gauge", "Counter", "Histogram"}, method.Sel.Name) {
			return true
		}
		kind := strings.ToLower(method.Sel.Name)
		var labels []string
		for i := 3; i < len(call.Args) && kind != "histogram"; i += 2 { // after name, help and value
			labels = append(labels, literal(call.Args[i]))
		}
		name, help := literal(call.Args[0]), literal(call.Args[1])
		if kind == "histogram" || strings.HasSuffix(name, "_total") != (kind == "counter") {
			help += " A " + kind + "."
		}
		if len(labels) > 0 {
			name += "{" + strings.Join(labels, ",") + "}"
		}
		rows = append(rows, fmt.Sprintf("| `mailraft_%s` | %s |\n", name, help))
		return true
	})
	return rows
}

// literal returns the value of a string literal, or of a sum of string literals.
func literal(e ast.Expr) string {
	if sum, ok := e.(*ast.BinaryExpr); ok {
		return literal(sum.X) + literal(sum.Y)
	}
	lit, ok := e.(*ast.BasicLit)
	if !ok || lit.Kind != token.STRING {
		return ""
	}
	s, _ := strconv.Unquote(lit.Value)
	return s
}
