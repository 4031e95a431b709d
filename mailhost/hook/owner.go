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

// Root must not follow the links of a user. A child process under the user's uid would be no remedy, because a user with a shell
// can attach to it. So the hook itself takes the owner's effective ids while it touches a file. That ends root's capabilities,
// which setfsuid would keep. Its real and saved uid stay root, so the owner can neither attach to it nor signal it: see ptrace(2).

// owner is the system user that owns the files of a mailbox.
type owner struct{ uid, gid int }

// parseOwner takes numbers or names. It returns an error for root.
func parseOwner(uid, gid string) (owner, error) {
	uid, gid = findNumber("passwd", uid), findNumber("group", gid)

	// The kernel would cut a larger number down, perhaps to root, and takes the largest one for "no change".
	number, uidErr := strconv.ParseUint(uid, 10, 32)
	group, gidErr := strconv.ParseUint(gid, 10, 32)
	if uidErr != nil || gidErr != nil || number == 0 || max(number, group) == math.MaxUint32 {
		return owner{}, fmt.Errorf("%q is not a valid non-root mail owner", uid+":"+gid)
	}
	return owner{uid: int(number), gid: int(group)}, nil
}

// findNumber returns the id of a name in the database "passwd" or "group", or else the name. Dovecot passes mail_uid and mail_gid
// on as they are written, and without cgo, package user would miss the names in LDAP.
func findNumber(database, name string) string {
	if _, err := strconv.Atoi(name); err == nil || name == "" {
		return name
	}

	// The files spare most sites a further process.
	if database == "passwd" {
		if found, err := user.Lookup(name); err == nil {
			return found.Uid
		}
	} else if found, err := user.LookupGroup(name); err == nil {
		return found.Gid
	}

	entry, _ := exec.Command("getent", database, "--", name).Output() // it fails for an unknown name
	if fields := strings.Split(string(entry), ":"); len(fields) > 2 {
		return fields[2]
	}
	return name
}

func isRoot() bool { return os.Geteuid() == 0 }

// act calls work with the rights of the owner. They apply to the whole process, so no other goroutine may work meanwhile.
// A hook that is not root has these rights already.
func (o owner) act(work func() error) error {
	if !isRoot() {
		return work()
	}
	if o.uid == 0 {
		return errors.New("mailbox has no valid non-root owner")
	}

	ownGID := os.Getegid()
	ownGroups, err := syscall.Getgroups()
	if err != nil {
		return err
	}

	// A login goes on to further programs, which must get the rights that Dovecot has given to the hook.
	defer func() {
		if err := errors.Join(syscall.Seteuid(0), syscall.Setegid(ownGID), syscall.Setgroups(ownGroups)); err != nil {
			panic(fmt.Sprint("cannot restore root privileges: ", err))
		}
	}()

	if err := errors.Join(syscall.Setgroups(o.listGroups()), syscall.Setegid(o.gid), syscall.Seteuid(o.uid)); err != nil {
		return fmt.Errorf("cannot switch to uid %d: %w", o.uid, err)
	}
	return work()
}

// listGroups returns the groups of the owner, including those that /etc/group gives it.
func (o owner) listGroups() []int {
	groups := []int{o.gid}
	account, err := user.LookupId(strconv.Itoa(o.uid))
	if err != nil { // the uid of a virtual user needs no name
		return groups
	}

	ids, _ := account.GroupIds() // without them, the owner only has fewer rights
	for _, id := range ids {
		if gid, err := strconv.Atoi(id); err == nil {
			groups = append(groups, gid)
		}
	}
	return groups
}
