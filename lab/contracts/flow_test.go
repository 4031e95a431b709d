package contracts_test

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"maps"
	"regexp"
	"slices"
)

// flow is a flow-insensitive data flow graph, which lets the checks see through
// helper functions. A variable can hold anything that's ever assigned to it, and
// all instances of a struct share their fields.
type flow struct {
	assigned map[types.Object][]ast.Expr // for a function, its first results
	ranged   map[types.Object]ast.Expr   // the collection behind a loop variable
	embedded []ast.Expr                  // the values of all embedded fields
	typeArgs map[*types.TypeParam][]types.Type
	calls    map[string][]*ast.CallExpr // by the callee's full name
	methods  map[string][]*types.Func   // by name
	passedTo map[ast.Expr]*ast.CallExpr // by argument
}

func (s *source) traceFlow() {
	s.flow = flow{
		assigned: map[types.Object][]ast.Expr{},
		ranged:   map[types.Object]ast.Expr{},
		typeArgs: map[*types.TypeParam][]types.Type{},
		calls:    map[string][]*ast.CallExpr{},
		methods:  map[string][]*types.Func{},
		passedTo: map[ast.Expr]*ast.CallExpr{},
	}
	for _, node := range s.syntax {
		switch n := node.(type) {
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				s.assign(s.object(n.Lhs[i]), value)
			}
		case *ast.ValueSpec:
			for i, value := range n.Values {
				s.assign(s.object(n.Names[i]), value)
			}
		case *ast.RangeStmt:
			s.ranged[s.object(n.Value)] = n.X
		case *ast.CompositeLit:
			s.traceFields(n)
		case *ast.FuncDecl:
			s.traceResults(n)
			if n.Recv != nil {
				s.methods[n.Name.Name] = append(s.methods[n.Name.Name], s.Defs[n.Name].(*types.Func))
			}
		case *ast.Ident:
			s.traceTypeArgs(n)
		}
	}

	// Calls through variables come last, once we know which functions they hold.
	var indirect []*ast.CallExpr
	for _, call := range nodes[*ast.CallExpr](s) {
		if _, ok := s.object(call.Fun).(*types.Var); ok {
			indirect = append(indirect, call)
		} else {
			s.traceCall(call)
		}
	}
	for _, call := range indirect {
		s.traceCall(call)
	}
}

func (s *source) assign(to types.Object, value ast.Expr) {
	if to != nil {
		s.assigned[to] = append(s.assigned[to], value)
	}
	if field, ok := to.(*types.Var); ok && field.Embedded() {
		s.embedded = append(s.embedded, value)
	}
}

func (s *source) traceFields(lit *ast.CompositeLit) {
	fields, ok := deref(s.TypeOf(lit)).Underlying().(*types.Struct)
	if !ok {
		return
	}
	for i, value := range lit.Elts {
		if pair, ok := value.(*ast.KeyValueExpr); ok {
			s.assign(s.object(pair.Key), pair.Value)
		} else {
			s.assign(fields.Field(i).Origin(), value)
		}
	}
}

func (s *source) traceResults(f *ast.FuncDecl) {
	ast.Inspect(f, func(n ast.Node) bool {
		if ret, ok := n.(*ast.ReturnStmt); ok && len(ret.Results) > 0 {
			s.assign(s.object(f.Name), ret.Results[0])
		}
		_, isClosure := n.(*ast.FuncLit)
		return !isClosure
	})
}

func (s *source) traceTypeArgs(name *ast.Ident) {
	args := s.Instances[name].TypeArgs
	for i := range args.Len() {
		generic := s.object(name).Type().(interface{ TypeParams() *types.TypeParamList })
		param := generic.TypeParams().At(i)
		s.typeArgs[param] = append(s.typeArgs[param], args.At(i))

		// Each method redeclares the type parameters of its receiver.
		if named, ok := generic.(*types.Named); ok {
			for method := range named.Methods() {
				param := method.Signature().RecvTypeParams().At(i)
				s.typeArgs[param] = append(s.typeArgs[param], args.At(i))
			}
		}
	}
}

func (s *source) traceCall(call *ast.CallExpr) {
	for _, callee := range s.origins(call.Fun) {
		signature, _ := s.TypeOf(callee).(*types.Signature)
		if f, ok := s.object(callee).(*types.Func); ok {
			s.calls[f.FullName()] = append(s.calls[f.FullName()], call)
			signature = f.Signature()
			for _, method := range s.implementations(f) {
				s.traceArgs(call, method.Signature().Params())
			}
		}
		if signature != nil {
			s.traceArgs(call, signature.Params())
		}
	}
}

func (s *source) traceArgs(call *ast.CallExpr, params *types.Tuple) {
	if params.Len() == 0 {
		return
	}
	for i, arg := range call.Args {
		s.assign(params.At(min(i, params.Len()-1)), arg)
		s.passedTo[arg] = call
	}
}

// implementations returns our methods that implement f, if it's an interface method.
func (s *source) implementations(f *types.Func) (found []*types.Func) {
	receiver := f.Signature().Recv()
	if receiver == nil || !types.IsInterface(receiver.Type()) {
		return nil
	}
	for _, method := range s.methods[f.Name()] {
		if types.AssignableTo(types.NewPointer(deref(method.Signature().Recv().Type())), receiver.Type()) {
			found = append(found, method)
		}
	}
	return found
}

// callsTo returns the calls of all functions whose full name matches pattern.
func (s *source) callsTo(pattern string) (calls []*ast.CallExpr) {
	re := regexp.MustCompile(pattern)
	for _, name := range slices.Sorted(maps.Keys(s.calls)) {
		if re.MatchString(name) {
			calls = append(calls, s.calls[name]...)
		}
	}
	return calls
}

// object returns the declaration that e names, or nil.
func (s *source) object(e ast.Expr) types.Object {
	switch e := e.(type) {
	case *ast.SelectorExpr:
		return s.object(e.Sel)
	case *ast.IndexExpr:
		if generic, ok := s.object(e.X).(*types.Func); ok {
			return generic
		}
	case *ast.Ident:
		switch obj := s.ObjectOf(e).(type) {
		case *types.Var:
			return obj.Origin()
		case *types.Func:
			return obj.Origin()
		default:
			return obj
		}
	}
	return nil
}

// inputs returns the expressions that are assigned to the variable or field e.
func (s *source) inputs(e ast.Expr) []ast.Expr {
	if index, ok := e.(*ast.IndexExpr); ok {
		return elements(index.X)
	}

	v, ok := s.object(e).(*types.Var)
	if !ok {
		return nil
	}
	return append(elements(s.ranged[v]), s.assigned[v]...)
}

// elements returns the values in a slice or map literal, or nil if e isn't one.
func elements(e ast.Expr) (values []ast.Expr) {
	if lit, ok := e.(*ast.CompositeLit); ok {
		for _, value := range lit.Elts {
			if pair, ok := value.(*ast.KeyValueExpr); ok {
				value = pair.Value
			}
			values = append(values, value)
		}
	}
	return values
}

// inputsOrResults is like inputs, but also looks into function calls.
func (s *source) inputsOrResults(e ast.Expr) []ast.Expr {
	if call, ok := e.(*ast.CallExpr); ok {
		if f, ok := s.object(call.Fun).(*types.Func); ok {
			return s.assigned[f]
		}
	}
	return s.inputs(e)
}

// origins follows e back through variables, fields and parameters.
func (s *source) origins(e ast.Expr) []ast.Expr { return leaves(s.inputs, e) }

// concreteValues follows an interface value back to where its type is known.
func (s *source) concreteValues(e ast.Expr) []ast.Expr {
	return leaves(func(e ast.Expr) []ast.Expr {
		if _, ok := s.valueType(e).(*types.TypeParam); ok || !types.IsInterface(s.valueType(e)) {
			return nil
		}
		return s.inputsOrResults(e)
	}, e)
}

// concreteTypes returns the types that e can have in the product, with pointers
// removed and type parameters substituted. A generic slice yields its elements.
func (s *source) concreteTypes(e ast.Expr) []types.Type {
	var found []types.Type
	for _, value := range s.concreteValues(e) {
		if s.inProduct(value) {
			found = append(found, s.valueType(value))
		}
	}
	return leaves(func(t types.Type) []types.Type {
		switch t := t.(type) {
		case *types.Pointer:
			return []types.Type{t.Elem()}
		case *types.TypeParam:
			return s.typeArgs[t]
		case *types.Slice:
			if param, ok := t.Elem().(*types.TypeParam); ok {
				return s.typeArgs[param]
			}
		}
		return nil
	}, found...)
}

// valueType returns the type of e, or of its first result.
func (s *source) valueType(e ast.Expr) types.Type {
	if results, ok := s.TypeOf(e).(*types.Tuple); ok {
		return results.At(0).Type()
	}
	return s.TypeOf(e)
}

// stringValues returns the values that e can have. A part that's only known at
// run time is represented as ${EXPRESSION}.
func (s *source) stringValues(e ast.Expr) (values []string) {
	for _, origin := range s.origins(e) {
		sum, _ := origin.(*ast.BinaryExpr)
		switch value := s.Types[origin].Value; {
		case value != nil:
			values = append(values, constant.StringVal(value))
		case sum != nil && sum.Op == token.ADD:
			for _, left := range s.stringValues(sum.X) {
				for _, right := range s.stringValues(sum.Y) {
					values = append(values, left+right)
				}
			}
		default:
			values = append(values, "${"+types.ExprString(origin)+"}")
		}
	}
	return values
}

// leaves searches a graph breadth-first, and returns the nodes without successors.
func leaves[N comparable](successors func(N) []N, start ...N) (found []N) {
	seen := map[N]bool{}
	for queue := slices.Clone(start); len(queue) > 0; queue = queue[1:] {
		if n := queue[0]; !seen[n] {
			seen[n] = true
			next := successors(n)
			if len(next) == 0 {
				found = append(found, n)
			}
			queue = append(queue, next...)
		}
	}
	return found
}

func deref(t types.Type) types.Type {
	if p, ok := t.Underlying().(*types.Pointer); ok {
		return p.Elem()
	}
	return t
}
