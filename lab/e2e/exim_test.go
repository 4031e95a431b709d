//go:build e2e

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// exim is a private Exim instance. It delivers mail for exim.test to Maildirs,
// and forwards everything received on its relay port to a smarthost.
type exim struct {
	t     *testing.T
	dir   string
	addr  string // delivers mail for exim.test
	relay string // forwards mail to the smarthost
}

// startExim unpacks Debian's Exim package into a private directory, since it
// can't be installed alongside Postfix. Exim won't start without the
// Debian-exim user, so it runs in a mount namespace where that user exists.
func startExim(t *testing.T, smartHost string, mailboxes ...string) *exim {
	t.Helper()
	dir, err := os.MkdirTemp("", "exim-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	e := &exim{t: t, dir: dir, addr: freePort(t), relay: freePort(t)}
	run := func(script string) {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("cannot unpack Exim: %v\n%s", err, out)
		}
	}
	run(unpackExim)
	conf := strings.NewReplacer("DIR", dir, "PORT", portOf(t, e.addr), "RELAY", portOf(t, e.relay), "SMARTHOST", portOf(t, smartHost),
		"MAILBOXES", strings.Join(mailboxes, " : ")).Replace(eximConf)
	writeText(t, filepath.Join(dir, "exim.conf"), conf, 0o644)

	cmd := exec.Command("unshare", "--mount", "sh", "-ec", "mount --bind passwd /etc/passwd; mount --bind group /etc/group; exec root/usr/sbin/exim4 -bdf -C "+dir+"/exim.conf")
	output, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) // also ends running deliveries
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("Exim:\n%s", e.log())
		}
	})
	for range 100 {
		if c, err := net.Dial("tcp", e.addr); err == nil {
			c.Close()
			return e
		}
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatalf("Exim does not listen on %s:\n%s", e.addr, e.log())
	return nil
}

// log returns Exim's output and the tail of its logs.
func (e *exim) log() string {
	out, _ := exec.Command("sh", "-c", fmt.Sprintf("cat %[1]s/output; tail -n 30 %[1]s/log/*", e.dir)).CombinedOutput()
	return string(out)
}

const unpackExim = `
chmod 755 .
apt-get download -q exim4-daemon-light
dpkg -x exim4-daemon-light_*.deb root
cp /etc/passwd /etc/group .
echo Debian-exim:x:65533:65533::/nonexistent:/usr/sbin/nologin >>passwd
echo Debian-exim:x:65533: >>group
mkdir spool log mail
chown 65533:65533 spool log mail
`

const eximConf = `exim_path = DIR/root/usr/sbin/exim4
spool_directory = DIR/spool
log_file_path = DIR/log/%s
pid_file_path = DIR/spool/exim.pid
primary_hostname = exim.example.test
local_interfaces = 127.0.0.1
daemon_smtp_ports = PORT : RELAY
deliver_drop_privilege
keep_environment =
tls_advertise_hosts =
smtp_accept_max = 100
smtp_accept_queue_per_connection = 0
acl_smtp_rcpt = accept_all

begin acl
accept_all:
  accept

begin routers
smart_host:
  driver = manualroute
  condition = ${if eq{$received_port}{RELAY}}
  domains = *
  route_list = * 127.0.0.1::SMARTHOST byname
  self = send
  transport = smtp
mailbox:
  driver = accept
  domains = exim.test
  local_parts = MAILBOXES
  transport = maildir

begin transports
smtp:
  driver = smtp
  allow_localhost
  hosts_try_fastopen =
maildir:
  driver = appendfile
  maildir_format
  directory = DIR/mail/$local_part_data
  delivery_date_add
  envelope_to_add
  return_path_add

begin retry
* * F,1h,1s
`
