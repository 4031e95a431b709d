package files

import (
	"io/fs"
	"slices"
	"testing"
)

func TestReadStateLogsOncePerFailure(t *testing.T) {
	path, warnings := t.TempDir(), 0
	SetStateLogger(func(_ string, args ...any) {
		warnings++
		if !slices.Contains(args, any(path)) {
			t.Errorf("the warning doesn't name the file: %v", args)
		}
	})
	defer SetStateLogger(nil)

	for _, step := range []struct {
		name, text string
		err        error
		want       []int
		warnings   int
	}{
		{name: "missing", err: fs.ErrNotExist},
		{name: "truncated", text: "[1,", warnings: 1},
		{name: "still truncated", text: "[1,"},
		{name: "repaired", text: "[1,2]", want: []int{1, 2}},
		{name: "wrong type", text: `[1,"2"]`, warnings: 1},
		{name: "removed", err: fs.ErrNotExist},
		{name: "unreadable", err: fs.ErrPermission, warnings: 1},
	} {
		warnings = 0
		got := ReadState[[]int](func(string) ([]byte, error) { return []byte(step.text), step.err }, path)
		if !slices.Equal(got, step.want) || warnings != step.warnings {
			t.Errorf("%s: got %v and %d warnings, want %v and %d", step.name, got, warnings, step.want, step.warnings)
		}
	}
}
