package contracts_test

import (
	"cmp"
	"fmt"
	"go/constant"
	"go/types"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// sampler builds fully populated samples of types, using the keys of one format.
// It reports the untagged fields that it comes across.
type sampler struct {
	*source
	t        *testing.T
	format   string
	visiting map[types.Type]bool // to cut off recursive types
	reported map[*types.Var]bool
}

func newSampler(t *testing.T, s *source, format string) *sampler {
	return &sampler{source: s, t: t, format: format, visiting: map[types.Type]bool{}, reported: map[*types.Var]bool{}}
}

// sample returns a value with every field set and one element in each
// collection. Interfaces and recursive references are nil.
func (s *sampler) sample(t types.Type) any {
	t = types.Unalias(deref(t))
	if s.visiting[t] {
		return nil
	}
	s.visiting[t] = true
	defer delete(s.visiting, t)

	if named, ok := t.(*types.Named); ok {
		if text := s.sampleText(named); text != "" {
			return text
		}
	}

	switch t := t.Underlying().(type) {
	case *types.Struct:
		return s.sampleStruct(t)
	case *types.Map:
		return map[string]any{fmt.Sprint(s.sample(t.Key())): s.sample(t.Elem())}
	case *types.Array:
		return []any{s.sample(t.Elem())}
	case *types.Slice:
		if types.Identical(t.Elem(), types.Typ[types.Byte]) {
			return []byte("bytes")
		}
		return []any{s.sample(t.Elem())}
	case *types.Basic:
		switch {
		case t.Info()&types.IsBoolean != 0:
			return true
		case t.Info()&types.IsInteger != 0:
			return 1
		case t.Info()&types.IsFloat != 0:
			return 1.5
		case t.Info()&types.IsString != 0:
			return "text"
		}
	}
	return nil
}

// marshalers lists the methods with which a type can override its encoding.
var marshalers = map[string][]string{
	"json": {"MarshalJSON", "MarshalText"},
	"cbor": {"MarshalCBOR", "MarshalBinary"},
	"toml": {"UnmarshalTOML", "UnmarshalText"},
	"gob":  {"GobEncode", "MarshalBinary"},
}

// sampleText describes a type with a custom encoding, or lists the values of a
// string enum, which mustn't be reworded either. It returns "" for other types.
func (s *sampler) sampleText(t *types.Named) string {
	if t.String() == "time.Time" {
		return "2006-01-02T15:04:05Z"
	}
	for _, name := range marshalers[s.format] {
		if method, _, _ := types.LookupFieldOrMethod(t, true, nil, name); method != nil {
			return "(" + name + ")"
		}
	}
	if !s.inProduct(t.Obj()) {
		return ""
	}

	var values []string
	scope := t.Obj().Pkg().Scope()
	for _, name := range scope.Names() {
		if c, ok := scope.Lookup(name).(*types.Const); ok && c.Type() == t && c.Val().Kind() == constant.String {
			values = append(values, constant.StringVal(c.Val()))
		}
	}
	slices.Sort(values)
	return strings.Join(values, "|")
}

func (s *sampler) sampleStruct(t *types.Struct) map[string]any {
	own, promoted := map[string]any{}, map[string]any{}
	for i := range t.NumFields() {
		field := t.Field(i)
		key, _, _ := strings.Cut(reflect.StructTag(t.Tag(i)).Get(s.format), ",")
		untagged := key == "" && s.format != "gob" // gob has no tags, and doesn't flatten embedded structs
		inner, isStruct := deref(field.Type()).Underlying().(*types.Struct)

		switch {
		case untagged && field.Embedded() && isStruct:
			maps.Copy(promoted, s.sampleStruct(inner))
		case key != "-" && field.Exported():
			own[cmp.Or(key, field.Name())] = s.sample(field.Type())
			if untagged && s.inProduct(field) && !s.reported[field] {
				s.reported[field] = true
				s.t.Errorf("%s: serialized field needs an explicit tag: %s:%q", s.locate(field), s.format, field.Name())
			}
		}
	}
	maps.Copy(promoted, own)
	return promoted
}
