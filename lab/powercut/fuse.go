package powercut

import (
	"context"
	"fmt"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// images is a FUSE file system in which each file is the image of a disk. The kernel can mount
// a file system from an image with a loop device, which passes flushes on as fsync.
type images struct {
	fs.Inode
	dir    string
	server *fuse.Server
}

// serveImages mounts the file system at dir. Only root can do this.
func serveImages(dir string) (*images, error) {
	r := &images{dir: dir}
	var err error
	r.server, err = fs.Mount(dir, r, &fs.Options{MountOptions: fuse.MountOptions{
		DirectMountStrict: true, MaxWrite: 1 << 20, FsName: "powercut", Name: "powercut",
		DisableSplice: true, // a pipe is too small for the largest read, and each such read would be logged
	}})
	if err != nil {
		return nil, fmt.Errorf("mount a FUSE file system at %s: %w", dir, err)
	}
	return r, nil
}

func (r *images) add(name string, d *disk) {
	r.AddChild(name, r.NewPersistentInode(context.Background(), &image{disk: d}, fs.StableAttr{Mode: fuse.S_IFREG}), true)
}

// image implements the file of one disk.
type image struct {
	fs.Inode
	disk *disk
}

func (f *image) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = fuse.S_IFREG|0o600, uint64(f.disk.size)
	return 0
}

// Setattr ignores changes. The kernel sets the modification time after writes.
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
