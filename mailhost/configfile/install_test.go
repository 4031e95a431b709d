package configfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"mailraft/internal/system"
)

const keyPath = "/var/lib/rspamd/dkim/a.key"

// preparePull returns an out-of-date host and the files that another host
// exported for it.
func preparePull(t *testing.T) (target *testHost, incoming []File) {
	source := newTestHost(t)
	source.output["postconf -x"] = "alias_maps = hash:/etc/aliases\nproxy_read_maps = hash:/etc/aliases hash:/etc/postfix/virtual\n"
	for _, name := range []string{"/etc/aliases", "/etc/postfix/virtual", keyPath} {
		source.write(name, "new")
		in := source.scan()
		f, err := in.Export(name, in.Entries[name].Digest)
		source.must(err)
		incoming = append(incoming, f)
	}
	if err := incoming[0].Access.resolveOwnerIDs(); err != nil {
		t.Skip("the current user or group has no name")
	}

	target = newTestHost(t)
	target.output["postconf -x"] = "alias_maps = hash:/etc/aliases\nvirtual_alias_domains = /etc/postfix/virtual\n"
	target.write("/etc/postfix/virtual", "old")
	target.write("/etc/postfix/virtual.db", "old index")
	return target, incoming
}

// snapshot describes all regular files on the host.
func (h *testHost) snapshot() (all string) {
	h.must(filepath.Walk(system.Root, func(name string, info fs.FileInfo, err error) error {
		if err != nil || !info.Mode().IsRegular() {
			return err
		}
		data, err := os.ReadFile(name)
		all += fmt.Sprintln(name, info.Mode(), info.ModTime(), string(data))
		return err
	}))
	return all
}

func TestInstall(t *testing.T) {
	h, incoming := preparePull(t)
	backupDir := filepath.Join(t.TempDir(), "backups")
	backup, err := h.scan().Install(t.Context(), incoming, backupDir)
	h.must(err)

	for name, want := range map[string]string{
		system.Path(keyPath):                   "new",
		system.Path("/etc/postfix/virtual"):    "new",
		system.Path("/etc/postfix/virtual.db"): "built by postmap",
		system.Path("/etc/aliases.db"):         "built by postalias",
		backup + "/etc/postfix/virtual":        "old",
		backup + "/etc/postfix/virtual.db":     "old index",
	} {
		if got, err := os.ReadFile(name); string(got) != want {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
		}
	}
	if last := h.commands[len(h.commands)-1]; last != "systemctl try-reload-or-restart postfix rspamd" {
		t.Errorf("last command: %s", last)
	}
	if info, err := os.Stat(backupDir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the backups are not private: %v, %v", info, err)
	}

	for range maxBackups {
		_, err := h.scan().Install(t.Context(), nil, backupDir)
		h.must(err)
	}
	if kept, _ := filepath.Glob(backupDir + "/2*"); len(kept) != maxBackups || slices.Contains(kept, backup) {
		t.Errorf("kept %v, want the newest %d", kept, maxBackups)
	}
}

func TestInstallRollsBack(t *testing.T) {
	for want, sabotage := range map[string]func(h *testHost, last *File){
		"postmap failed":                 func(h *testHost, _ *File) { h.failing = "postmap" },
		"rspamadm failed":                func(h *testHost, _ *File) { h.failing = "rspamadm" },
		"systemctl":                      func(h *testHost, _ *File) { h.failing = "systemctl try-reload-or-restart" },
		"owner no-such-user":             func(_ *testHost, last *File) { last.Access.User = "no-such-user" },
		"not included in the comparison": func(_ *testHost, last *File) { last.Path = "/etc/postfix/../sudoers" },
	} {
		t.Run(want, func(t *testing.T) {
			h, incoming := preparePull(t)
			sabotage(h, &incoming[len(incoming)-1])
			before := h.snapshot()

			_, err := h.scan().Install(t.Context(), incoming, t.TempDir())
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Fatalf("got %v", err)
			}
			if after := h.snapshot(); after != before {
				t.Errorf("got files\n%swant\n%s", after, before)
			}

			wantReloads := 0
			if want == "systemctl" {
				wantReloads = 2
			} else if strings.Contains(err.Error(), "hunter2") {
				t.Errorf("the error quotes the file: %v", err)
			}
			if got := strings.Count(strings.Join(h.commands, "\n"), "try-reload"); got != wantReloads {
				t.Errorf("got %d reloads, want %d", got, wantReloads)
			}
		})
	}
}

func TestInstallNeverFollowsSymlinks(t *testing.T) {
	for link, target := range map[string]string{
		keyPath: "victim/a.key", "/etc/aliases.db": "victim/a.key", "/var/lib/rspamd/dkim": "victim", "/var/lib": "victim",
	} {
		h, incoming := preparePull(t)
		in := h.scan()
		h.write(filepath.Dir(link)+"/victim/a.key", "untouched")
		h.must(os.Symlink(target, system.Path(link)))
		before := h.snapshot()

		if _, err := in.Install(t.Context(), incoming, t.TempDir()); !errors.Is(err, errSpecial) {
			t.Errorf("%s: got %v, want %v", link, err, errSpecial)
		}
		if after := h.snapshot(); after != before {
			t.Errorf("%s: got files\n%swant\n%s", link, after, before)
		}
	}
}

func TestInstallKeepsPrivateFilesPrivate(t *testing.T) {
	for name, tt := range map[string]struct {
		file, sourceDirs, targetDirs fs.FileMode
		wantErr                      bool
	}{
		"would become public": {file: 0o644, sourceDirs: 0o750, targetDirs: 0o755, wantErr: true},
		"private file":        {file: 0o640, sourceDirs: 0o750, targetDirs: 0o755},
		"private on both":     {file: 0o644, sourceDirs: 0o750, targetDirs: 0o700},
		"public on both":      {file: 0o644, sourceDirs: 0o755, targetDirs: 0o755},
	} {
		h, incoming := preparePull(t)
		f := incoming[1]
		f.Access.Mode = tt.file
		for dir, access := range f.Parents {
			access.Mode = tt.sourceDirs
			h.must(os.Chmod(system.Path(dir), tt.targetDirs))
		}
		before := h.snapshot()

		_, err := h.scan().Install(t.Context(), []File{f}, t.TempDir())
		if isUnchanged := h.snapshot() == before; (err != nil) != tt.wantErr || isUnchanged != tt.wantErr {
			t.Errorf("%s: got error %v, files unchanged %t", name, err, isUnchanged)
		}
	}
}

// Rspamd's stock configuration includes files that its service account can
// write, and configtest runs the Lua in them.
func TestValidatorRunsAsTheServiceUser(t *testing.T) {
	nobody, err := system.LookupUser("nobody")
	if err != nil {
		t.Skip(err)
	}
	h, incoming := preparePull(t)
	h.output["systemctl show --property=User --value rspamd"] = "nobody\n"

	uids := map[string]string{}
	system.Run = func(cmd *exec.Cmd) error {
		if cmd.SysProcAttr != nil {
			uids[cmd.Args[0]] = fmt.Sprint(cmd.SysProcAttr.Credential.Uid)
		}
		return h.run(cmd)
	}
	_, err = h.scan().Install(t.Context(), incoming, t.TempDir())
	h.must(err)
	if len(uids) != 1 || uids["rspamadm"] != nobody.Uid {
		t.Errorf("got user IDs %v, want %s for rspamadm only", uids, nobody.Uid)
	}
}

// systemd reports no User for a masked unit, so its validator would run as root.
func TestMaskedServiceIsNotValidated(t *testing.T) {
	h, incoming := preparePull(t)
	h.output["systemctl show --property=LoadState --value rspamd"] = "masked\n"

	_, err := h.scan().Install(t.Context(), incoming, t.TempDir())
	h.must(err)
	if slices.Contains(h.commands, "rspamadm configtest") {
		t.Errorf("got %q, want no validation of Rspamd", h.commands)
	}
}
