package statedir

import (
	"slices"
	"sync"

	"mailraft/internal/files"
)

// A Buffer wraps [Files] so that the service can keep running while the disk is
// full. If a write fails for lack of space, the Buffer keeps the contents in
// memory until [Buffer.Flush] saves them. It also deletes the outdated file
// from disk, so that a restart finds the safe zero value rather than stale
// state. It is safe for concurrent use.
type Buffer struct {
	Disk    Files
	Durable []string // names of files that are never buffered; writing them fails on a full disk

	flushing sync.RWMutex // held exclusively by Flush, so that it can't overwrite a concurrent Write or undo a Remove
	unsaved  sync.Map     // maps each buffered file's name to its contents, a []byte
}

// Read implements Files.
func (b *Buffer) Read(name string) ([]byte, error) {
	if text, ok := b.unsaved.Load(name); ok {
		return text.([]byte), nil
	}
	return b.Disk.Read(name)
}

// Write implements Files.
func (b *Buffer) Write(name string, text []byte) error {
	b.flushing.RLock()
	defer b.flushing.RUnlock()

	err := b.Disk.Write(name, text)
	if files.IsDiskFull(err) && !slices.Contains(b.Durable, name) {
		b.unsaved.Store(name, text)
		return b.Disk.Remove(name)
	}
	if err == nil {
		b.unsaved.Delete(name)
	}
	return err
}

// Remove implements Files.
func (b *Buffer) Remove(name string) error {
	b.flushing.RLock()
	defer b.flushing.RUnlock()

	b.unsaved.Delete(name)
	return b.Disk.Remove(name)
}

// Flush writes the buffered files to disk, stopping at the first error.
func (b *Buffer) Flush() error {
	b.flushing.Lock()
	defer b.flushing.Unlock()

	for name, text := range b.unsaved.Range {
		if err := b.Disk.Write(name.(string), text.([]byte)); err != nil {
			return err
		}
		b.unsaved.Delete(name)
	}
	return nil
}
