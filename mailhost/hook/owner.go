package hook

import (
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"syscall"
)

// The hook usually runs as root, but must not follow a user's symlinks with
// root's privileges. Starting a child process under the user's uid wouldn't be
// safe either, because a user with shell access could attach a debugger to it.
//
// Instead, the hook switches its own effective uid and gid while it accesses a
// user's files. Unlike setfsuid, this drops all of root's effective
// capabilities. The real and saved uids remain root, so the user can't attach
// to the process or signal it. See ptrace(2).

// owner is the system user that owns a mailbox's files.
type owner struct{ uid, gid int }

// parseOwner resolves a user and group, each given as a name or a numeric ID.
// It returns an error if either is invalid or the user is root.
func parseOwner(uid, gid string) (owner, error) {
	uid, gid = resolveID("passwd", uid), resolveID("group", gid)

	// Limit IDs to 32 bits, because the kernel would truncate larger ones,
	// possibly to 0. MaxUint32 is also invalid, since it means "leave
	// unchanged".
	uidNum, uidErr := strconv.ParseUint(uid, 10, 32)
	gidNum, gidErr := strconv.ParseUint(gid, 10, 32)
	if uidErr != nil || gidErr != nil || uidNum == 0 || max(uidNum, gidNum) == math.MaxUint32 {
		return owner{}, fmt.Errorf("%q is not a valid non-root mail owner", uid+":"+gid)
	}
	return owner{uid: int(uidNum), gid: int(gidNum)}, nil
}

// resolveID returns the numeric ID for name in the "passwd" or "group"
// database. It returns name unchanged if it's already numeric or can't be
// resolved. Dovecot passes us mail_uid and mail_gid exactly as configured, so
// they may be names.
func resolveID(database, name string) string {
	if _, err := strconv.Atoi(name); err == nil || name == "" {
		return name
	}

	// Try the local files first, which saves most sites a subprocess. Without
	// cgo, os/user can't see users and groups in LDAP, so fall back to getent.
	if database == "passwd" {
		if found, err := user.Lookup(name); err == nil {
			return found.Uid
		}
	} else if found, err := user.LookupGroup(name); err == nil {
		return found.Gid
	}

	entry, _ := exec.Command("getent", database, "--", name).Output() // fails for an unknown name
	if fields := strings.Split(string(entry), ":"); len(fields) > 2 {
		return fields[2]
	}
	return name
}

func isRoot() bool { return os.Geteuid() == 0 }

// impersonate calls fn with the owner's effective uid and groups. The switch
// affects the whole process, so no other goroutine may do any work until it
// returns. If we aren't root, we already have the owner's privileges and just
// call fn.
func (o owner) impersonate(fn func() error) error {
	if !isRoot() {
		return fn()
	}
	if o.uid == 0 {
		return errors.New("mailbox has no valid non-root owner")
	}

	savedGID := os.Getegid()
	savedGroups, err := syscall.Getgroups()
	if err != nil {
		return err
	}

	// Restore the exact credentials that Dovecot gave us, because the rest of
	// the login chain inherits them.
	defer func() {
		if err := errors.Join(syscall.Seteuid(0), syscall.Setegid(savedGID), syscall.Setgroups(savedGroups)); err != nil {
			panic(fmt.Sprint("cannot restore root privileges: ", err))
		}
	}()

	if err := errors.Join(syscall.Setgroups(o.groups()), syscall.Setegid(o.gid), syscall.Seteuid(o.uid)); err != nil {
		return fmt.Errorf("cannot switch to uid %d: %w", o.uid, err)
	}
	return fn()
}

// groups returns the owner's gid and its supplementary groups from /etc/group.
func (o owner) groups() []int {
	gids := []int{o.gid}
	account, err := user.LookupId(strconv.Itoa(o.uid))
	if err != nil { // virtual users needn't have a passwd entry
		return gids
	}

	ids, _ := account.GroupIds() // on error, we just run with fewer groups
	for _, id := range ids {
		if gid, err := strconv.Atoi(id); err == nil {
			gids = append(gids, gid)
		}
	}
	return gids
}
