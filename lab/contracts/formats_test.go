package contracts_test

import (
	"encoding/json"
	"flag"
	"go/ast"
	"go/types"
	"hash/crc32"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// This is deliberately separate from "make generate", which is run routinely
// after renames and would accept a broken format along with everything else.
var update = flag.Bool("update", false, "replace the frozen samples in testdata")

// codecs matches the functions that encode or decode their interface argument.
var codecs = map[string]string{
	"json": `encoding/json\..*\b(Marshal|MarshalIndent|Unmarshal|Encode|Decode)$`,
	"cbor": `/cbor/v2\..*\b(Marshal\w*|Unmarshal\w*|Encode|Decode)$`,
	"toml": `/toml\..*\b(Marshal|Unmarshal|Encode|Decode\w*)$`,
	"gob":  `encoding/gob\..*\b(Encode|Decode)$|` + rpcCall,
}

const rpcCall = `net/rpc\.Client\)\.(Call|Go)$`

// TestFormats checks that every serialized field has a tag, and that every
// document still matches its frozen sample.
func TestFormats(t *testing.T) {
	s := loadSource(t)
	for format := range codecs {
		t.Run(format, func(t *testing.T) {
			sampler := newSampler(t, s, format)
			var documents []document
			for _, typ := range s.serializedTypes(format) {
				documents = append(documents, newDocument(t, typeLabel(typ), sampler.sample(typ)))
			}
			if format == "gob" {
				documents = append(documents, newDocument(t, "net/rpc", rpcMethods(t, s)))
			}
			compareFrozen(t, "testdata/"+format+".json", outermost(documents))
		})
	}
}

// TestRPCCalls checks that clients only call methods that a server registers.
func TestRPCCalls(t *testing.T) {
	s := loadSource(t)
	methods := rpcMethods(t, s)
	for _, call := range s.callsTo(rpcCall) {
		for _, origin := range s.origins(call.Args[0]) {
			for _, name := range s.stringValues(origin) {
				if methods[name] == nil {
					t.Errorf("%s: no server registers the RPC method %s", s.locate(origin), name)
				}
			}
		}
	}
}

// serializedTypes returns the types that reach a codec or have its struct tags.
func (s *source) serializedTypes(format string) (found []types.Type) {
	for _, spec := range nodes[*ast.TypeSpec](s) {
		if s.inProduct(spec) && hasTags(s.TypeOf(spec.Name), format) {
			found = append(found, s.TypeOf(spec.Name))
		}
	}
	for _, call := range s.callsTo(codecs[format]) {
		params := s.TypeOf(call.Fun).(*types.Signature).Params()
		for i, arg := range call.Args {
			if s.inProduct(call) && types.IsInterface(params.At(i).Type()) {
				found = append(found, s.concreteTypes(arg)...)
			}
		}
	}
	for _, anonymous := range nodes[*ast.StructType](s) {
		if s.inProduct(anonymous) && hasTags(s.TypeOf(anonymous), format) {
			found = append(found, s.TypeOf(anonymous))
		}
	}
	return found
}

func hasTags(t types.Type, format string) bool {
	if fields, ok := t.Underlying().(*types.Struct); ok {
		for i := range fields.NumFields() {
			if tag := reflect.StructTag(fields.Tag(i)).Get(format); tag != "" && tag != "-" {
				return true
			}
		}
	}
	return false
}

// rpcMethods returns a sample request and reply for each "Service.Method".
func rpcMethods(t *testing.T, s *source) map[string]any {
	for _, call := range s.callsTo(`net/rpc\..*\bRegister$`) {
		t.Errorf("%s: use RegisterName, so that the service isn't named after a Go type", s.locate(call))
	}

	methods, sampler := map[string]any{}, newSampler(t, s, "gob")
	for _, call := range s.callsTo(`net/rpc\..*\bRegisterName$`) {
		for _, receiver := range s.concreteValues(call.Args[1]) {
			registration := s.passedTo[receiver]
			if registration == nil || registration.Args[0] == receiver {
				t.Fatalf("%s: cannot find the service name; pass it right before the receiver", s.locate(receiver))
			}

			name := registration.Args[slices.Index(registration.Args, receiver)-1]
			service := s.stringValues(name)[0]
			for method := range types.NewMethodSet(s.TypeOf(receiver)).Methods() {
				if params := method.Type().(*types.Signature).Params(); method.Obj().Exported() && params.Len() == 2 {
					methods[service+"."+method.Obj().Name()] = map[string]any{
						"request": sampler.sample(params.At(0).Type()),
						"reply":   sampler.sample(params.At(1).Type()),
					}
				}
			}
		}
	}
	return methods
}

// document is a sample of one serialized type.
type document struct {
	Label  string          `json:"label"` // not compared, so types and packages can be renamed
	CRC    uint32          `json:"crc"`   // catches a search and replace that hits both the code and the sample
	Sample json.RawMessage `json:"sample"`
}

func newDocument(t *testing.T, label string, sample any) document {
	compact, err := json.Marshal(sample)
	if err != nil {
		t.Fatal(err)
	}
	return document{Label: label, CRC: crc32.ChecksumIEEE(compact), Sample: compact}
}

func typeLabel(t types.Type) string {
	label, _, _ := strings.Cut(types.TypeString(t, (*types.Package).Name), "{")
	return label
}

// outermost drops duplicates, and documents that are part of a larger one.
func outermost(documents []document) (kept []document) {
	slices.SortStableFunc(documents, func(a, b document) int { return len(b.Sample) - len(a.Sample) })
	var all strings.Builder
	for _, d := range documents {
		if !strings.Contains(all.String(), string(d.Sample)) {
			all.Write(d.Sample)
			kept = append(kept, d)
		}
	}
	slices.SortStableFunc(kept, func(a, b document) int { return strings.Compare(a.Label, b.Label) })
	return kept
}

func compareFrozen(t *testing.T, file string, current []document) {
	if *update {
		text, _ := json.MarshalIndent(current, "", "\t") // the samples are valid JSON
		if err := os.WriteFile(file, append(text, '\n'), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	var frozen []document
	if err := json.Unmarshal([]byte(readFile(t, file)), &frozen); err != nil {
		t.Fatal(err)
	}
	for i, d := range frozen {
		frozen[i] = newDocument(t, d.Label, d.Sample)
		if frozen[i].CRC != d.CRC {
			t.Errorf("the frozen sample of %s was edited; restore %s from git", d.Label, file)
		}
	}

	removed, added := without(frozen, current), without(current, frozen)
	for _, d := range removed {
		t.Errorf("the frozen sample of %s no longer matches the code; lost: %s", d.Label, uniqueFields(d, added))
	}
	for _, d := range added {
		t.Errorf("%s has no matching frozen sample; new: %s", d.Label, uniqueFields(d, removed))
	}
	if len(removed)+len(added) > 0 {
		t.Log("If you meant to change the format, run: go -C lab test ./contracts -run TestFormats -update")
	}
}

func without(documents, others []document) []document {
	return slices.DeleteFunc(slices.Clone(documents), func(d document) bool {
		return slices.ContainsFunc(others, func(other document) bool { return slices.Equal(d.Sample, other.Sample) })
	})
}

// uniqueFields lists the fields of d that none of the others have.
func uniqueFields(d document, others []document) []string {
	fields := map[string]bool{}
	walkFields("", d.Sample, func(field string) { fields[field] = true })
	for _, other := range others {
		walkFields("", other.Sample, func(field string) { delete(fields, field) })
	}
	return slices.Sorted(maps.Keys(fields))
}

// walkFields calls visit with PATH=VALUE for each leaf of a sample.
func walkFields(path string, sample json.RawMessage, visit func(string)) {
	var object map[string]json.RawMessage
	var list []json.RawMessage
	switch {
	case json.Unmarshal(sample, &object) == nil && len(object) > 0:
		for key, value := range object {
			walkFields(path+"."+key, value, visit)
		}
	case json.Unmarshal(sample, &list) == nil && len(list) > 0:
		walkFields(path+"[]", list[0], visit)
	default:
		visit(path + "=" + string(sample))
	}
}
