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

// Scripts of administrators must keep working after an upgrade. "make freeze" keeps the description of each release.
func TestAPIKeepsWhatReleasesHavePromised(t *testing.T) {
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
		for _, promise := range findBrokenPromises(t, old, present) {
			t.Errorf("%s has this, which was removed or changed: %s", file, promise)
		}
	}
}

func TestOnlyAdditionsAndNewTextsAreCompatible(t *testing.T) {
	const old = `{"description": "old", "enum": ["a"], "properties": {"description": {"type": "string"}, "any": {}}}`
	for present, isCompatible := range map[string]bool{
		`{"description": "new", "enum": ["b", "a"], "properties": {"description": {"type": "string"}, "any": {}, "n": {}}}`: true,
		`{"enum": ["b"], "properties": {"description": {"type": "string"}, "any": {}}}`:                                     false,
		`{"enum": ["a"], "properties": {"description": {"type": "integer"}, "any": {}}}`:                                    false,
		`{"enum": ["a"], "properties": {"description": {"type": "string"}}}`:                                                false,
		`{"enum": ["a"], "properties": {"any": {}}}`:                                                                        false,
	} {
		broken := findBrokenPromises(t, []byte(old), []byte(present))
		if (len(broken) == 0) != isCompatible {
			t.Errorf("%s: broken are %q", present, broken)
		}
	}
}

// findBrokenPromises returns the requests, parameters, fields and types of an old OpenAPI document that the present one lacks.
func findBrokenPromises(t *testing.T, old, present []byte) []string {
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

// collectPromises adds each key and each value in a part of a document, with its path. The order of a list has no meaning.
func collectPromises(promises map[string]bool, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			_, isSchema := inner.(map[string]any) // a field may have any name
			isForPeople := key == "description" || key == "summary" || key == "examples"
			isRole := key == "security" // a request may be opened to a lesser role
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
