package contracts_test

import (
	"go/ast"
	"go/constant"
	"go/types"
	"slices"
	"testing"

	"mailraft/lab/internal/page"
)

// TestPageLookups replays every call that the lab makes to package page against
// the real docs. Most of those calls otherwise only run on fresh hosts.
func TestPageLookups(t *testing.T) {
	r := &replay{source: loadSource(t), t: &reporter{TB: t}, pages: map[ast.Expr]*page.Page{}}
	for _, call := range r.callsTo(`/page\.Read$`) {
		var names []string
		for _, arg := range call.Args[1:] {
			names = append(names, r.stringValues(arg)...)
		}
		r.t.location = r.locate(call)
		r.pages[call] = page.Read(r.t, names...)
	}

	r.replacements = r.callsTo(`/page\.Page\)\.Replace$`)
	for _, call := range r.replacements {
		r.replace(call)
	}

	needed := r.neededBlocks()
	r.lookUp("Block", func(_ ast.Expr, p *page.Page, text string) { p.Block(text) })
	r.lookUp("Line", func(_ ast.Expr, p *page.Page, prefix string) { p.Line(prefix) })
	r.lookUp("Section", func(call ast.Expr, p *page.Page, heading string) {
		if n := len(p.Section(heading)); n > 0 && n < needed[call] {
			r.t.Errorf("section %q has %d code blocks, but the test uses %d", heading, n, needed[call])
		}
	})
	r.lookUp("CheckComplete", func(_ ast.Expr, p *page.Page, heading string) { p.CheckComplete(heading) })
}

type replay struct {
	*source
	t            *reporter
	pages        map[ast.Expr]*page.Page // by call of page.Read
	replacements []*ast.CallExpr         // calls of Page.Replace
}

// lookUp calls f for each page and argument that a method of Page is called with.
func (r *replay) lookUp(method string, f func(call ast.Expr, p *page.Page, arg string)) {
	calls := r.callsTo(`/page\.Page\)\.` + method + `$`)
	if len(calls) == 0 {
		r.t.TB.Errorf("found no calls of Page.%s; was it renamed?", method)
	}
	for _, call := range calls {
		for _, p := range r.receivingPages(call) {
			for _, arg := range r.stringValues(call.Args[0]) {
				f(call, p, arg)
			}
		}
	}
}

// replace replays a call of Page.Replace, unless its list is built at run time.
func (r *replay) replace(call *ast.CallExpr) {
	if call.Ellipsis.IsValid() {
		return
	}

	var oldnew []string
	for _, arg := range call.Args {
		oldnew = append(oldnew, r.stringValues(arg)[0])
	}
	for _, p := range r.receivingPages(call) {
		p.Replace(oldnew...)
	}
}

// receivingPages returns the pages that a method call can operate on, and
// attributes subsequent failures to that call.
func (r *replay) receivingPages(call *ast.CallExpr) (pages []*page.Page) {
	r.t.location = r.locate(call)
	previous := func(e ast.Expr) []ast.Expr {
		if c, ok := e.(*ast.CallExpr); ok && (c == call || slices.Contains(r.replacements, c)) {
			return r.receivers(c)
		}
		if r.pages[e] != nil {
			return nil
		}
		return r.inputsOrResults(e)
	}

	for _, origin := range leaves[ast.Expr](previous, call) {
		if p := r.pages[origin]; p != nil {
			pages = append(pages, p)
		} else {
			r.t.Errorf("cannot trace %s to page.Read; keep the page in a variable or field", types.ExprString(origin))
		}
	}
	return pages
}

// receivers returns the receiver of a call or, for a promoted method, the values
// of the embedded field.
func (r *replay) receivers(call *ast.CallExpr) []ast.Expr {
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}

	values, t := []ast.Expr{method.X}, r.TypeOf(method.X)
	path := r.Selections[method].Index()
	for _, i := range path[:len(path)-1] {
		field := deref(t).Underlying().(*types.Struct).Field(i)
		values, t = r.embeddedValues(field, values), field.Type()
	}
	return values
}

// embeddedValues returns what an embedded field holds in the given structs. It
// tells outer{inner: &inner{Page: a}} from a standalone inner{Page: b}, because
// fixtures use that to read different pages.
func (r *replay) embeddedValues(field *types.Var, structs []ast.Expr) []ast.Expr {
	var nested, standalone []ast.Expr
	for _, value := range r.assigned[field] {
		encloses := func(e ast.Expr) bool { return e.Pos() < value.Pos() && value.End() < e.End() }
		switch {
		case slices.ContainsFunc(structs, encloses):
			nested = append(nested, value)
		case !slices.ContainsFunc(r.embedded, encloses):
			standalone = append(standalone, value)
		}
	}

	if len(nested) > 0 {
		return nested
	}
	return standalone
}

// neededBlocks returns the minimum length of each slice in the lab, judging by
// the constant indexes that are applied to it.
func (r *replay) neededBlocks() map[ast.Expr]int {
	needed := map[ast.Expr]int{}
	require := func(slice, index ast.Expr, extra int) {
		value := r.Types[index].Value
		if value == nil || value.Kind() != constant.Int || r.inProduct(slice) {
			return
		}

		n, _ := constant.Int64Val(value)
		for _, origin := range r.origins(r.latestAssignment(slice)) {
			needed[origin] = max(needed[origin], int(n)+extra)
		}
	}

	for _, e := range nodes[*ast.IndexExpr](r.source) {
		require(e.X, e.Index, 1)
	}
	for _, e := range nodes[*ast.SliceExpr](r.source) {
		require(e.X, e.Low, 1)
		require(e.X, e.High, 0)
	}
	return needed
}

// latestAssignment resolves a local variable, which a test may reuse for several
// sections. Other expressions are returned unchanged.
func (r *replay) latestAssignment(e ast.Expr) ast.Expr {
	if v, ok := r.object(e).(*types.Var); ok && v.Kind() == types.LocalVar {
		for _, value := range slices.Backward(r.assigned[v]) {
			if value.End() < e.Pos() {
				return value
			}
		}
	}
	return e
}

// reporter prefixes failures with the call being replayed. It carries on after
// fatal ones, so that a single run lists every broken lookup.
type reporter struct {
	testing.TB
	location string
}

func (r *reporter) Errorf(format string, args ...any) { r.TB.Errorf(r.location+": "+format, args...) }
func (r *reporter) Fatalf(format string, args ...any) { r.Errorf(format, args...) }
func (r *reporter) Fatal(args ...any)                 { r.Errorf("%v", args...) }
