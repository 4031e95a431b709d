// Package statedir keeps the small JSON files in which the service of a pair remembers things over a restart.
//
// A file that is missing or damaged reads as the zero value. So each caller must choose a format whose zero value is the careful one.
package statedir

import (
	"encoding/json"
	"os"
	"path/filepath"

	"mailraft/internal/files"
)

// Files is a directory, or a model of one.
type Files interface {
	Read(name string) ([]byte, error)
	// Write replaces a file in one step that survives a crash.
	Write(name string, text []byte) error
	// Remove succeeds also if the file is missing.
	Remove(name string) error
}

// Dir is the path of a directory. It implements Files.
type Dir string

// Join returns the path of a file in the directory.
func (d Dir) Join(name string) string { return filepath.Join(string(d), name) }

// Read implements Files.
func (d Dir) Read(name string) ([]byte, error) { return os.ReadFile(d.Join(name)) }

// Write implements Files.
func (d Dir) Write(name string, text []byte) error { return files.WriteFile(d.Join(name), text) }

// Remove implements Files.
func (d Dir) Remove(name string) error { return os.RemoveAll(d.Join(name)) }

// Load reads a file. It returns the zero value if the file is missing or damaged, and logs the damage.
func Load[T any](dir Files, name string) T { return files.ReadState[T](dir.Read, name) }

// Store replaces a file by a value, which may have only numbers, strings and times.
func Store(dir Files, name string, value any) error {
	text, _ := json.Marshal(value) // such values cannot fail
	return dir.Write(name, text)
}
