package datadir_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

func TestCheckStartup(t *testing.T) {
	const list = "cluster.join-secret-file = '/secret'\ncluster.members = {m1 = 'a:1', m2 = 'b:1', m3 = 'c:1'}"
	empty, member := t.TempDir(), t.TempDir()
	founder, err := config.Parse("f", fmt.Sprintf("name = 'm1'\ndir = %q\n%s", member, list))
	if err == nil {
		_, err = boundary.Init(founder, "test", nil)
	}
	if err != nil {
		t.Fatal(err)
	}

	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink("unmounted/mailraft", link); err != nil {
		t.Fatal(err)
	}
	readOnly, readOnlyError := t.TempDir(), "cannot create"
	if err := os.Chmod(readOnly, 0o500); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		readOnlyError = ""
	}

	for _, c := range []struct{ name, dir, list, want string }{
		{name: "m1", dir: filepath.Join(empty, "new", "data"), list: list},
		{name: "m1", dir: link, list: list, want: "cannot create"},
		{name: "m1", dir: link + "/", list: list, want: "cannot create"},
		{name: "m1", dir: filepath.Join(link, "data"), list: list, want: "cannot create"},
		{name: "m1", dir: filepath.Join(readOnly, "new", "data"), list: list, want: readOnlyError},
		{name: "m1", dir: member},
		{name: "M1", dir: member},
		{name: "m2", dir: member, want: "fix name or dir"},
		{name: "m1", dir: filepath.Join(member, "LOCK", "data"), want: "cannot write to"},
		{name: "m1", dir: empty, want: "To set up a new member"},
		{name: "m1", dir: empty, list: list},
		{name: "m4", dir: empty, list: list, want: "doesn't list m4"},
	} {
		cfg, err := config.Parse("f", fmt.Sprintf("name = %q\ndir = %q\ncluster.listen = '127.0.0.1:8025'\n%s", c.name, c.dir, c.list))
		if err != nil {
			t.Fatal(err)
		}
		if err := datadir.CheckStartup(&cfg); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
