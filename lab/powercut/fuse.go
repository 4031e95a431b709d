package powercut

import (
	"context"
	"fmt"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// imageFS is a FUSE file system that exposes each simulated disk as an image
// file. When an image is mounted through a loop device, the kernel turns cache
// flushes into fsync calls, which tells us what has become durable.
type imageFS struct {
	fs.Inode
	dir    string
	server *fuse.Server
}

// mountImageFS mounts an empty imageFS at dir. It requires root.
func mountImageFS(dir string) (*imageFS, error) {
	r := &imageFS{dir: dir}
	var err error
	r.server, err = fs.Mount(dir, r, &fs.Options{MountOptions: fuse.MountOptions{
		DirectMountStrict: true, MaxWrite: 1 << 20, FsName: "powercut", Name: "powercut",
		DisableSplice: true, // the largest reads don't fit in a pipe, and each one would be logged
	}})
	if err != nil {
		return nil, fmt.Errorf("mount a FUSE file system at %s: %w", dir, err)
	}
	return r, nil
}

func (r *imageFS) add(name string, d *disk) {
	r.AddChild(name, r.NewPersistentInode(context.Background(), &image{disk: d}, fs.StableAttr{Mode: fuse.S_IFREG}), true)
}

// image is the FUSE node for one disk.
type image struct {
	fs.Inode
	disk *disk
}

func (f *image) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = fuse.S_IFREG|0o600, uint64(f.disk.size)
	return 0
}

// Setattr accepts and ignores all changes. It's needed because the kernel
// updates the modification time after a write.
func (f *image) Setattr(ctx context.Context, h fs.FileHandle, _ *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	return f.Getattr(ctx, h, out)
}

func (f *image) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE, 0
}

func (f *image) Read(_ context.Context, _ fs.FileHandle, b []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	b = b[:max(0, min(int64(len(b)), f.disk.size-off))]
	f.disk.read(b, off)
	return fuse.ReadResultData(b), 0
}

func (f *image) Write(_ context.Context, _ fs.FileHandle, b []byte, off int64) (uint32, syscall.Errno) {
	if errno := f.disk.write(b, off); errno != 0 {
		return 0, errno
	}
	return uint32(len(b)), 0
}

func (f *image) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return f.disk.flush() }
