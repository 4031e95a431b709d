//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// A user with shell access can attach to her own processes and take their
// secrets, open files and groups. She can also stall our hook by holding a lock
// in her home directory.
func TestDovecotRunsNothingThatLeaksToAShellUser(t *testing.T) {
	t.Parallel()
	const groups = "mail_access_groups = 777\nmail_privileged_group = 778\n"
	const postLogin = "service imap {\nexecutable = imap theirs\n}\n" +
		"service theirs {\nexecutable = script-login /usr/bin/env\nuser = mail\nunix_listener theirs {\n}\n}\n"

	for site, settings := range map[string]string{"with groups": groups, "with a post-login script": postLogin} {
		t.Run(site, func(t *testing.T) {
			d := startLoginSite(t, settings, "userdb_remark=hunter2")
			uid, _ := strconv.Atoi("1" + portOfAddress(d.lmtp)) // no other test has this user
			owner := fmt.Sprintf("%d:%[1]d", uid)
			runCommand(t, "chown", "-R", owner, d.home("ann"))
			d.editFile("users", "65534:65534", owner)
			d.mustSetUp()
			d.restartFully()
			d.run(d.hook(), "announce", "2", "0")

			for name, use := range map[string]func(){
				"a login":     func() { d.imap("SELECT INBOX") },
				"a delivery":  func() { d.deliverStamped("ann", 1, 0) },
				"the service": func() { d.run("bash", "-c", `REMARK=hunter2 "$0" claim ann 3<"$1" 30<"$1"`, d.hook(), d.config()) },
			} {
				d.run(d.hook(), "release", "ann")
				if loot := d.stealDuring(use, uid); len(loot) > 0 {
					t.Errorf("during %s, Ann can steal %q", name, loot)
				}
			}
		})
	}
}

// The account that runs the imap service can reach our hook's socket and send
// arbitrary fields, which become environment variables such as LD_PRELOAD.
func TestDovecotRunsNothingAsRootForAServiceAccount(t *testing.T) {
	t.Parallel()
	const postLogin = "executable = imap theirs\n}\n" +
		"service theirs {\nexecutable = script-login /usr/bin/env\nunix_listener theirs {\nuser = nobody\n}\n"

	for name, site := range map[string]struct {
		settings string
		isLocked bool
	}{
		"no script":                 {isLocked: true},
		"a script of the same user": {settings: postLogin + "user = nobody\n", isLocked: true},
		"a script of another user":  {settings: postLogin + "user = mail\n"},
	} {
		t.Run(name, func(t *testing.T) {
			d := startLoginSite(t, "service imap {\nuser = nobody\n"+site.settings+"}\n", "userdb_remark=none")
			d.setUpAndRestart()

			// These variables make each program create a file.
			traces := d.dir + "/traces"
			runCommand(t, "install", "-d", "-m", "777", traces)
			d.editFile("users", "userdb_remark=none", "userdb_ld_debug=libs userdb_ld_debug_output="+traces+"/pid")

			if reply := (lockedSite{}).try(d, "ann", "CREATE Old", "RENAME Old Expunged")[1]; site.isLocked && isOK(reply) {
				t.Error("the hook did not create the folder")
			}
			if owners := d.run("find", traces, "-type", "f", "-printf", "%u "); owners == "" || strings.Contains(owners, "root") {
				t.Errorf("the fields reached programs running as %q", owners)
			}
		})
	}
}

// stealDuring calls use to access Ann's mailbox and stalls our hook. It returns
// whatever she could then steal from the processes running under her UID.
func (d syncPeer) stealDuring(use func(), uid int) (loot []string) {
	var running sync.WaitGroup
	defer running.Wait()

	path := d.home("ann") + "/mailraft-used.lock"
	runCommand(d.t, "install", "-m", "600", "-o", strconv.Itoa(uid), "/dev/null", path)
	lock := lockFile(d.t, path)
	defer lock.Close()
	info, _ := lock.Stat()
	waiter := regexp.MustCompile(fmt.Sprintf(`-> FLOCK .*:%d `, info.Sys().(*syscall.Stat_t).Ino))

	running.Go(use)
	d.await("the hook waits for the lock", func() error {
		locks, _ := os.ReadFile("/proc/locks")
		return errorUnless(waiter.Match(locks))
	})

	// The master process has the pipes to the log and to the other services.
	ofMaster := process(fmt.Sprint("/proc/", d.cmd.Process.Pid)).listFiles()
	harmlessFile := regexp.MustCompile(`^pipe:|(/dev/null|/ann|\.so[.0-9a-z]*)$`)
	onlyOwnGroup := regexp.MustCompile(fmt.Sprintf(`(?s)Gid:(\t%d){4}\n.*Groups:\t(%[1]d)? ?\n`, uid))
	for _, p := range listAttachable(uid) {
		for _, file := range p.listFiles() {
			isPipeOfDovecot := strings.HasPrefix(file, "pipe:") && slices.Contains(ofMaster, file)
			if isPipeOfDovecot || !harmlessFile.MatchString(file) {
				loot = append(loot, file)
			}
		}
		loot = append(loot, regexp.MustCompile(`hunter2|AUTH_TOKEN`).FindAllString(p.read("environ")+p.read("cmdline"), -1)...)
		if !onlyOwnGroup.MatchString(p.read("status")) {
			loot = append(loot, "a group")
		}
	}
	return loot
}

// process is the path of a process's directory in /proc.
type process string

// listAttachable returns the processes that uid can attach to. The /proc files
// of the user's other processes are owned by root; see proc(5).
func listAttachable(uid int) (found []process) {
	paths, _ := filepath.Glob("/proc/[0-9]*/mem")
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && int(info.Sys().(*syscall.Stat_t).Uid) == uid {
			found = append(found, process(filepath.Dir(path)))
		}
	}
	return found
}

func (p process) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(string(p), name))
	return string(text)
}

func (p process) listFiles() (files []string) {
	links, _ := filepath.Glob(string(p) + "/fd/*")
	for _, link := range links {
		if file, err := os.Readlink(link); err == nil {
			files = append(files, file)
		}
	}
	return files
}
