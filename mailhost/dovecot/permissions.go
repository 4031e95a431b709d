package dovecot

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"mailraft/internal/phrase"
	"mailraft/internal/system"

	"golang.org/x/sys/unix"
)

// This file checks for file permissions that would allow privilege escalation.
// Root runs the hook at every login, writes to our state directory, and runs
// doveadm with Dovecot's configuration. An account that can modify any of
// these, or a directory above them, can become root.

// CheckPermissions returns an error if another account can modify the hook, our
// state or Dovecot's configuration. The error says how to fix it.
func (l Layout) CheckPermissions() error {
	paths := appendConfigPaths(nil, l.Config)
	for _, dir := range []string{l.Server().OwnDir(), l.StateDir} {
		// Audit dir and the files in it. The literal path dir/* doesn't exist,
		// so auditing it checks whether another account could add more.
		paths = append(append(paths, dir, dir+"/*"), glob(dir+"/*")...)
	}

	// Skip the slot-N files. They are empty lock files that limit how many hook
	// processes work at once, and the hook deliberately gives them to the
	// account that runs logins. Also skip the copy of the site's global ACL
	// file, which has the original's owner and only holds access rules.
	isHarmless := func(path string) bool {
		return strings.HasPrefix(path, l.StateDir+"/slot-") || path == filepath.Join(l.Server().OwnDir(), doveadmACLFile)
	}
	return CheckPaths(slices.DeleteFunc(paths, isHarmless)...)
}

// secretSetting matches a doveadm_password. If its value is read from a file,
// as in "doveadm_password = </etc/dovecot/secret", it captures the path.
var secretSetting = regexp.MustCompile(`(?m)^[ \t]*doveadm_password[ \t]*=[ \t]*(?:<[ \t]*(\S+)|\S)`)

// CheckSecret returns an error if every account can read the doveadm_password,
// which gives full access to both servers of a pair.
func (l Layout) CheckSecret() error {
	for _, file := range appendConfigPaths(nil, l.Config) {
		text, _ := system.ReadFile(file) // patterns aren't files
		for _, match := range secretSetting.FindAllStringSubmatch(string(text), -1) {
			if path := resolveRelative(cmp.Or(match[1], file), file); othersCan(path, 0o004) {
				return fmt.Errorf("every account can read the doveadm_password in %s, which gives full access to both servers; "+
					`keep it in a file with mode 600, as described in docs/pair/security.md`, path)
			}
		}
	}
	return nil
}

// othersCan reports whether path has the given permission bit for other
// accounts, and they can enter all the directories above it.
func othersCan(path string, permission fs.FileMode) bool {
	info, err := system.Stat(path)
	if err != nil || info.Mode()&permission == 0 {
		return false
	}
	parent := filepath.Dir(path)
	return parent == "/" || othersCan(parent, 0o001)
}

// includedFiles captures the path or glob in a line such as "!include
// conf.d/*.conf" or "!include_try local.conf".
var includedFiles = regexp.MustCompile(`(?m)^[ \t]*!include(?:_try)?[ \t]+(\S+)`)

// appendConfigPaths appends a config file to paths, followed by everything it
// includes, directly or not, and the include patterns themselves, which stand
// for files that could be added later.
func appendConfigPaths(paths []string, file string) []string {
	if slices.Contains(paths, file) {
		return paths
	}
	paths = append(paths, file)

	text, _ := system.ReadFile(file) // doveconf reports unreadable files
	for _, match := range includedFiles.FindAllStringSubmatch(string(text), -1) {
		pattern := resolveRelative(match[1], file)
		for _, included := range glob(pattern) {
			paths = appendConfigPaths(paths, included)
		}
		paths = append(paths, pattern) // last, or a plain file name would look already visited
	}
	return paths
}

// resolveRelative returns the absolute form of a path that appears in configFile.
func resolveRelative(path, configFile string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(configFile), path)
}

// glob is like filepath.Glob, but works under system.Root.
func glob(pattern string) []string {
	matches, _ := filepath.Glob(system.Path(pattern)) // a malformed pattern matches nothing
	for i, match := range matches {
		matches[i] = strings.TrimPrefix(match, system.Root)
	}
	return matches
}

// CheckPaths returns an error if an account other than root or the caller can
// modify one of the paths or its parents. The paths need not exist, as long as
// no such account can create them.
func CheckPaths(paths ...string) error {
	audit := pathAudit{seen: map[string]bool{}}
	for _, path := range paths {
		audit.visit(path)
	}

	// Report untrusted symlinks first and on their own. The chown that we
	// suggest for writable paths would follow a link to wherever its owner
	// pointed it.
	switch {
	case len(audit.untrustedLinks) > 0:
		return fmt.Errorf("the symlink %s belongs to another account, which could use it to become root; to remove it, run: %s",
			audit.untrustedLinks[0], phrase.ShellCommand("rm", audit.untrustedLinks[0]))
	case len(audit.writable) > 0:
		return fmt.Errorf("another account can modify %s and use that to become root; make sure that Dovecot's accounts keep "+
			`read access, and run: %s; do chown root "$f"; chmod go-w "$f"; done`,
			audit.writable[0], phrase.ShellCommand("for f in", audit.writable...))
	case len(audit.creatable) > 0: // don't suggest chmod, since the directory may be /tmp
		return fmt.Errorf("another account can create %s and use that to become root; use a directory that only root can write to",
			audit.creatable[0])
	}
	return nil
}

// pathAudit collects unsafe paths, parents first: files and directories that
// another account can modify (writable), missing paths that it can create
// (creatable), and symlinks that it owns (untrustedLinks).
type pathAudit struct {
	seen                                map[string]bool
	writable, creatable, untrustedLinks []string
	firstUnsafe                         string // the earliest of those; no other account can influence which it is

	// followsFixedLinks trusts a symlink whatever its owner, if no other account
	// can replace it. "chown -R" gives links away, such as one at /var/vmail.
	followsFixedLinks bool
}

func (a *pathAudit) add(list *[]string, path string) {
	*list = append(*list, path)
	a.firstUnsafe = cmp.Or(a.firstUnsafe, path)
}

// visit audits path and all of its parents. If path is a symlink owned by root
// or the caller, its target is audited too.
func (a *pathAudit) visit(path string) {
	if a.seen[path] {
		return
	}
	a.seen[path] = true
	a.visit(filepath.Dir(path))

	info, err := os.Lstat(system.Path(path))
	if err != nil {
		// Treat path as missing, and check whether another account could create
		// it. Auditing the parent isn't enough, because a sticky directory
		// passes but only protects existing files.
		dir := filepath.Dir(path)
		if parent, err := os.Stat(system.Path(dir)); err == nil && parent.IsDir() && isWritableByOthers(dir, parent) {
			a.add(&a.creatable, path)
		}
		return
	}
	uid := int(info.Sys().(*syscall.Stat_t).Uid)
	hasOtherOwner := uid != 0 && uid != os.Geteuid()
	// Allow write access to devices, such as /dev/null, and to sticky
	// directories, such as /tmp, where others can add files but can't replace
	// ours.
	othersCanWrite := isWritableByOthers(path, info) && info.Mode()&(fs.ModeSticky|fs.ModeDevice) == 0

	switch isLink := info.Mode()&fs.ModeSymlink != 0; {
	case isLink && hasOtherOwner && !(a.followsFixedLinks && isInFixedDir(path)):
		a.add(&a.untrustedLinks, path)
	case isLink:
		a.visitTarget(path)
	case hasOtherOwner || othersCanWrite:
		a.add(&a.writable, path)
	}
}

// isInFixedDir reports whether only the owner of path's directory can replace
// path. A sticky directory doesn't qualify, since path's own owner can too.
func isInFixedDir(path string) bool {
	dir := filepath.Dir(path)
	info, err := os.Stat(system.Path(dir))
	return err == nil && !isWritableByOthers(dir, info)
}

// visitTarget audits every path that the kernel passes through when it follows
// link. The final target isn't enough, because whoever controls a link or
// directory along the way can redirect it. The target need not exist.
func (a *pathAudit) visitTarget(link string) {
	target, err := os.Readlink(system.Path(link))
	if err != nil {
		return // the link has just been removed or replaced
	}

	dir := resolveLinks(filepath.Dir(link))
	if filepath.IsAbs(target) {
		dir, target = "/", strings.TrimPrefix(target, system.Root)
	}
	// Resolve each component before adding the next, because ".." after a
	// symlink refers to the parent of its target.
	for name := range strings.SplitSeq(target, "/") {
		next := filepath.Join(dir, name)
		a.visit(next)
		dir = resolveLinks(next)
	}
}

// resolveLinks is like filepath.EvalSymlinks, but works under system.Root and
// keeps any final elements that can't be resolved.
func resolveLinks(path string) string {
	resolved, err := filepath.EvalSymlinks(system.Path(path))
	switch {
	case err != nil && path == filepath.Dir(path):
		return path
	case err != nil:
		return resolveParent(path)
	}
	return filepath.Join("/", strings.TrimPrefix(resolved, system.Root))
}

// isWritableByOthers reports whether anyone but the owner and the root group has
// write access. iRedMail, for one, installs dovecot.conf as root:root 0664.
func isWritableByOthers(path string, info fs.FileInfo) bool {
	// If the file has a POSIX ACL, the group bits also cover the accounts that
	// the ACL names, so group write access is unsafe even if the group is root.
	_, err := unix.Getxattr(system.Path(path), "system.posix_acl_access", nil)
	if hasACL := err == nil; hasACL || info.Sys().(*syscall.Stat_t).Gid != 0 {
		return info.Mode()&0o022 != 0
	}
	return info.Mode()&0o002 != 0
}
