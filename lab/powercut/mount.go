package powercut

import (
	"errors"
	"math/rand/v2"
)

// Mount is a file system on a simulated disk, for testing programs other than a
// cluster member.
type Mount struct{ volume *volume }

// NewMount creates a file system of the given type ("ext4" or "xfs") and mounts
// it at dir. scratch must be an empty directory. It requires root.
func NewMount(dir, format, scratch string) (*Mount, error) {
	images, err := mountImageFS(scratch)
	if err != nil {
		return nil, err
	}

	v, err := newVolume(images, dir, format)
	if err != nil {
		return nil, errors.Join(err, images.server.Unmount())
	}
	return &Mount{volume: v}, nil
}

// CutPower discards everything that wasn't flushed to the disk, and mounts what
// remains. The programs that use the file system must already have been killed.
func (m *Mount) CutPower() error {
	after, _ := m.volume.disk.cutPower(rand.New(rand.NewPCG(1, 1)), 0 /* keep */)
	return m.volume.restore(after)
}

// Close unmounts the file system and discards it.
func (m *Mount) Close() error {
	return errors.Join(m.volume.unmount(), m.volume.images.server.Unmount())
}
