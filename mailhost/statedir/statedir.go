// Package statedir stores the small JSON files that hold the replication
// service's state across restarts. [Load] and [Store] read and write values in
// a [Files], which is usually a [Dir] or a [Buffer] around one.
//
// A missing or corrupt file reads as the zero value, so callers must design
// their formats so that the zero value is the safe choice.
package statedir

import (
	"encoding/json"
	"os"
	"path/filepath"

	"mailraft/internal/files"
)

// Files is a directory of state files. Tests can substitute an in-memory
// implementation.
type Files interface {
	Read(name string) ([]byte, error)
	// Write atomically and durably replaces the named file.
	Write(name string, text []byte) error
	// Remove deletes the named file. It succeeds if the file doesn't exist.
	Remove(name string) error
}

// Dir implements [Files] for the directory at the given path.
type Dir string

// Join returns the path of a file in the directory.
func (d Dir) Join(name string) string { return filepath.Join(string(d), name) }

// Read implements Files.
func (d Dir) Read(name string) ([]byte, error) { return os.ReadFile(d.Join(name)) }

// Write implements Files.
func (d Dir) Write(name string, text []byte) error { return files.WriteFile(d.Join(name), text) }

// Remove implements Files.
func (d Dir) Remove(name string) error { return os.RemoveAll(d.Join(name)) }

// Load decodes the named file. It returns the zero value if the file is missing
// or corrupt, and logs any corruption.
func Load[T any](dir Files, name string) T { return files.ReadState[T](dir.Read, name) }

// Store replaces the named file with the JSON encoding of value. Encoding
// errors aren't checked, so value must consist only of numbers, strings and
// times.
func Store(dir Files, name string, value any) error {
	text, _ := json.Marshal(value) // can't fail for such values
	return dir.Write(name, text)
}
