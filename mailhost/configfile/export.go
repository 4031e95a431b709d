package configfile

import (
	"crypto/sha256"
	"fmt"
	"os/user"
	"path"
	"strconv"

	"mailraft/internal/system"
)

// Export reads a file so that it can be installed on the other server. digest
// identifies the version that the admin agreed to copy, and Export fails if the
// file has changed since.
//
// The file must be Custom or PackageDefault. That rules out certificates,
// symlinks and paths outside the scope.
func (in Inventory) Export(name string, digest [sha256.Size]byte) (File, error) {
	if state := in.Entry(name).State; state != Custom && state != PackageDefault {
		return File{}, fmt.Errorf("%s is not included in the comparison", name)
	}
	f, err := read(name)
	if err != nil {
		return File{}, fmt.Errorf("read %s: %w", name, err)
	}
	if sha256.Sum256(f.Data) != digest {
		return File{}, fmt.Errorf("%s has just changed; run the command again", name)
	}

	f.Access.resolveOwnerNames()
	f.Usage, f.Parents = in.Included[name], map[string]*Access{}
	for dir := path.Dir(name); dir != "/"; dir = path.Dir(dir) {
		info, err := system.Stat(dir)
		if err != nil {
			return File{}, err
		}
		f.Parents[dir] = accessOf(info)
		f.Parents[dir].resolveOwnerNames()
	}
	return f, nil
}

// checkStaysPrivate returns an error if installing f on this host would let every
// local user read a file that the exporting server keeps private.
//
// For example, a DKIM key with mode 0644 is safe in a directory with mode 0700.
// But installing a file doesn't change existing directories, so the key would
// be exposed if that directory has mode 0755 here.
func (f File) checkStaysPrivate() error {
	const worldRead, worldSearch = 0o004, 0o001

	// Look for the deepest directory that protects f on the exporting server.
	// They're all ancestors of f, so the deepest one sorts last.
	privateDir := ""
	for dir, exported := range f.Parents {
		localMode := exported.Mode // a missing directory is created with this mode
		if info, err := system.Stat(dir); err == nil {
			localMode = info.Mode()
		}
		// One private ancestor on this host is enough to protect the file.
		if localMode&worldSearch == 0 {
			return nil
		}
		if exported.Mode&worldSearch == 0 {
			privateDir = max(privateDir, dir)
		}
	}

	if privateDir == "" || f.Access.Mode&worldRead == 0 {
		return nil
	}
	return fmt.Errorf("the file would be world-readable here; give %s the same owner and mode as on the other server", privateDir)
}

// resolveOwnerNames sets User and Group from the numeric IDs. An ID without a name
// is left as a number, which resolveOwnerIDs will reject on the other server.
func (a *Access) resolveOwnerNames() {
	a.User, a.Group = strconv.Itoa(a.uid), strconv.Itoa(a.gid)
	if u, err := system.LookupUserID(a.User); err == nil {
		a.User = u.Username
	}
	if g, err := user.LookupGroupId(a.Group); err == nil {
		a.Group = g.Name
	}
}

// resolveOwnerIDs sets the numeric IDs by looking up User and Group on this host.
func (a *Access) resolveOwnerIDs() error {
	u, userErr := system.LookupUser(a.User)
	g, groupErr := system.LookupGroup(a.Group)
	if userErr != nil || groupErr != nil {
		return fmt.Errorf("owner %s:%s is unknown on this server; install its package or create the account", a.User, a.Group)
	}

	a.uid, _ = strconv.Atoi(u.Uid) // always numeric on Unix
	a.gid, _ = strconv.Atoi(g.Gid)
	return nil
}
