package contracts_test

import (
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"path"
	"slices"
	"testing"
	"text/template/parse"
)

// TestTemplateFields type-checks the templates. Go only notices a renamed field
// when it executes the branch that uses it, which may be during an outage.
//
// Each top-level template must fit one of the types that its package renders.
func TestTemplateFields(t *testing.T) {
	s := loadSource(t)
	data := map[string][]types.Type{} // by directory
	for _, call := range s.callsTo(`/template\.Template\)\.Execute(Template)?$`) {
		for _, typ := range s.concreteTypes(call.Args[len(call.Args)-1]) {
			if !types.IsInterface(typ) {
				data[s.dir(call)] = append(data[s.dir(call)], typ)
			}
		}
	}
	if len(data) == 0 {
		t.Fatal("found no templates")
	}

	for dir, candidates := range data {
		c := &templateChecker{trees: parseTemplates(t, dir), funcs: s.templateFuncs(dir), included: map[string]bool{}}
		closest := map[string][]string{}
		for name := range c.trees {
			for i, typ := range candidates {
				c.problems = nil
				c.checkTemplate(name, typ)
				if i == 0 || len(c.problems) < len(closest[name]) {
					closest[name] = c.problems
				}
			}
		}

		for name, problems := range closest {
			for _, problem := range problems {
				if !c.included[name] {
					t.Errorf("%s: %s", dir, problem)
				}
			}
		}
	}
}

func parseTemplates(t *testing.T, dir string) map[string]*parse.Tree {
	trees := map[string]*parse.Tree{}
	for _, file := range append(glob(t, root+dir+"/templates/*"), glob(t, root+dir+"/files/*")...) {
		tree := parse.New(path.Base(file))
		tree.Mode = parse.SkipFuncCheck
		if _, err := tree.Parse(readFile(t, file), "", "", trees); err != nil {
			t.Fatal(err)
		}
	}
	if len(trees) == 0 {
		t.Errorf("%s executes templates, but has none in templates/ or files/", dir)
	}
	return trees
}

// templateFuncs returns the result types of the functions in a package's FuncMaps.
func (s *source) templateFuncs(dir string) map[string]types.Type {
	results := map[string]types.Type{}
	for _, lit := range nodes[*ast.CompositeLit](s) {
		if s.dir(lit) == dir && typeLabel(s.TypeOf(lit)) == "template.FuncMap" {
			for _, element := range lit.Elts {
				pair := element.(*ast.KeyValueExpr)
				results[s.stringValues(pair.Key)[0]] = resultType(s.TypeOf(pair.Value))
			}
		}
	}
	return results
}

type templateChecker struct {
	trees    map[string]*parse.Tree
	funcs    map[string]types.Type
	included map[string]bool // templates that are checked as part of another one
	stack    []string        // templates being checked
	problems []string
}

// scope holds the types of "." and the variables. An unknown type is nil.
type scope map[string]types.Type

func (c *templateChecker) checkTemplate(name string, dot types.Type) {
	if !slices.Contains(c.stack, name) {
		c.stack = append(c.stack, name)
		c.checkList(c.trees[name].Root, scope{".": dot, "$": dot})
		c.stack = c.stack[:len(c.stack)-1]
	}
}

func (c *templateChecker) checkList(list *parse.ListNode, vars scope) {
	if list == nil {
		return
	}
	for _, node := range list.Nodes {
		switch n := node.(type) {
		case *parse.ActionNode:
			c.pipeType(n.Pipe, vars)
		case *parse.IfNode:
			c.checkBranch(&n.BranchNode, maps.Clone(vars))
		case *parse.WithNode:
			c.checkBranch(&n.BranchNode, maps.Clone(vars))
		case *parse.RangeNode:
			c.checkBranch(&n.BranchNode, maps.Clone(vars))
		case *parse.TemplateNode:
			c.included[n.Name] = true
			if c.trees[n.Name] == nil {
				c.report(n, "no template %q", n.Name)
			} else {
				c.checkTemplate(n.Name, c.pipeType(n.Pipe, vars))
			}
		}
	}
}

func (c *templateChecker) checkBranch(n *parse.BranchNode, vars scope) {
	value := c.pipeType(n.Pipe, vars)
	c.checkList(n.ElseList, maps.Clone(vars))

	switch n.NodeType {
	case parse.NodeWith:
		vars["."] = value
	case parse.NodeRange:
		vars["."] = elementType(value)
		if declared := n.Pipe.Decl; len(declared) > 0 {
			vars[declared[len(declared)-1].Ident[0]] = vars["."]
		}
	}
	c.checkList(n.List, vars)
}

func (c *templateChecker) pipeType(pipe *parse.PipeNode, vars scope) (result types.Type) {
	if pipe == nil {
		return nil
	}
	for _, command := range pipe.Cmds {
		var args []types.Type
		for _, arg := range command.Args {
			args = append(args, c.argType(arg, vars))
		}

		switch command.Args[0].String() {
		case "index":
			result = elementType(args[1])
		case "slice":
			result = args[1]
		case "and", "or":
			result = args[len(args)-1]
		default:
			result = args[0]
		}
	}

	for _, variable := range pipe.Decl {
		vars[variable.Ident[0]] = result
	}
	return result
}

func (c *templateChecker) argType(node parse.Node, vars scope) types.Type {
	switch n := node.(type) {
	case *parse.DotNode:
		return vars["."]
	case *parse.FieldNode:
		return c.fieldType(n, vars["."], n.Ident)
	case *parse.VariableNode:
		return c.fieldType(n, vars[n.Ident[0]], n.Ident[1:])
	case *parse.ChainNode:
		return c.fieldType(n, c.argType(n.Node, vars), n.Field)
	case *parse.PipeNode:
		return c.pipeType(n, vars)
	case *parse.IdentifierNode:
		return c.funcs[n.Ident]
	}
	return nil
}

// fieldType resolves a chain of fields, methods and map keys.
func (c *templateChecker) fieldType(n parse.Node, t types.Type, names []string) types.Type {
	for _, name := range names {
		if t == nil {
			c.report(n, "cannot check .%s on a value of unknown type", name)
			return nil
		}

		if member, _, _ := types.LookupFieldOrMethod(t, true, nil, name); member != nil {
			t = resultType(member.Type())
		} else if m, ok := t.Underlying().(*types.Map); ok {
			t = m.Elem()
		} else {
			c.report(n, "%s has no field or method %s", typeLabel(t), name)
			return nil
		}
	}
	return t
}

func (c *templateChecker) report(n parse.Node, format string, args ...any) {
	location, _ := c.trees[c.stack[0]].ErrorContext(n)
	c.problems = append(c.problems, location+": "+fmt.Sprintf(format, args...))
}

// resultType returns the first result of a function, and other types unchanged.
func resultType(t types.Type) types.Type {
	if f, ok := t.(*types.Signature); ok && f.Results().Len() > 0 {
		return f.Results().At(0).Type()
	}
	return t
}

func elementType(t types.Type) types.Type {
	if t != nil {
		if collection, ok := deref(t).Underlying().(interface{ Elem() types.Type }); ok {
			return collection.Elem()
		}
	}
	return nil
}
