package tables

import (
	"slices"

	"mailraft/internal/directory"
)

// This file stores the applications' policies. They're part of the directory, and
// are cached like its other rows.

// Application returns the declared application with the given key. If there is
// none, it returns the zero value, which restricts nothing.
func (t Tables) Application(key string) (directory.Application, bool) {
	if key == "" {
		return directory.Application{}, false
	}
	return t.lookupCache().Applications.get(key, func() (directory.Application, bool) {
		return load[directory.Application](t, directoryKey(dirApplication).Text(key))
	})
}

// Applications returns the declared applications in name order. The caller must
// not modify them.
func (t Tables) Applications() []directory.Application {
	all, _ := t.lookupCache().AllApplications.get("", func() ([]directory.Application, bool) {
		return slices.Collect(Rows[directory.Application](t, directoryKey(dirApplication))), true
	})
	return all
}

// PolicyFor returns the declared application that sent m, or the zero value.
func (t Tables) PolicyFor(m *Message) directory.Application {
	a, _ := t.Application(m.Trace.Application)
	return a
}

// PutApplication writes an application, which must be normalized.
func (t *Tx) PutApplication(a directory.Application) {
	t.Put(directoryKey(dirApplication).Text(a.Name), a)
}

// DeleteApplication deletes the application with the given key, if it exists.
func (t *Tx) DeleteApplication(key string) { t.Delete(directoryKey(dirApplication).Text(key)) }
