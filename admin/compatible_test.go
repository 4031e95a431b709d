package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// Administrators' scripts must keep working after an upgrade. "make freeze"
// saves each release's OpenAPI document.
func TestAPIIsBackwardCompatible(t *testing.T) {
	released, err := filepath.Glob("../testdata/releases/*/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	present, err := os.ReadFile(openAPIPath)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range released {
		old, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, promise := range findBreakingChanges(t, old, present) {
			t.Errorf("%s: incompatible API change, removed or modified: %s", file, promise)
		}
	}
}

func TestOnlyAdditionsAndRewordingAreCompatible(t *testing.T) {
	const old = `{"description": "old", "enum": ["a"], "properties": {"description": {"type": "string"}, "any": {}}}`
	for present, isCompatible := range map[string]bool{
		`{"description": "new", "enum": ["b", "a"], "properties": {"description": {"type": "string"}, "any": {}, "n": {}}}`: true,
		`{"enum": ["b"], "properties": {"description": {"type": "string"}, "any": {}}}`:                                     false,
		`{"enum": ["a"], "properties": {"description": {"type": "integer"}, "any": {}}}`:                                    false,
		`{"enum": ["a"], "properties": {"description": {"type": "string"}}}`:                                                false,
		`{"enum": ["a"], "properties": {"any": {}}}`:                                                                        false,
	} {
		broken := findBreakingChanges(t, []byte(old), []byte(present))
		if (len(broken) == 0) != isCompatible {
			t.Errorf("%s: got breaking changes %q", present, broken)
		}
	}
}

// findBreakingChanges returns the requests, parameters, fields and types that
// are in the old OpenAPI document but missing from the current one.
func findBreakingChanges(t *testing.T, old, present []byte) []string {
	t.Helper()
	list := func(text []byte) map[string]bool {
		var document any
		if err := json.Unmarshal(text, &document); err != nil {
			t.Fatal(err)
		}
		promises := map[string]bool{}
		collectPromises(promises, "", document)
		return promises
	}
	kept := list(present)
	promises := slices.Sorted(maps.Keys(list(old)))
	return slices.DeleteFunc(promises, func(promise string) bool { return kept[promise] })
}

// collectPromises adds every key and value under value to promises, along with
// its path. List order is ignored.
func collectPromises(promises map[string]bool, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			_, isSchema := inner.(map[string]any) // a field may have any name
			isForPeople := key == "description" || key == "summary" || key == "examples"
			isRole := key == "security" // an endpoint may be opened to a less privileged role
			if isSchema || !isForPeople && !isRole {
				promises[path+" "+key] = true
				collectPromises(promises, path+" "+key, inner)
			}
		}
	case []any:
		for _, element := range value {
			collectPromises(promises, path, element)
		}
	default:
		promises[fmt.Sprintf("%s = %v", path, value)] = true
	}
}
