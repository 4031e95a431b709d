//go:build e2e

package e2e

import (
	"encoding/base64"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"mailraft/lab/internal/page"
)

// cyrus is a host running Debian's Cyrus packages. They can't be installed
// alongside Dovecot, so the host has its own namespaces, with the unpacked
// packages overlaid on /etc, /usr and /var. The paths and ports in
// docs/queue/cyrus.md work there unchanged.
type cyrus struct {
	b      *boundary
	name   string // hostname
	prefix string // prefix of a user's folder names
	holder int    // PID of the process that keeps the namespaces alive
}

// cyrusPassword is every user's password.
const cyrusPassword = "SECRET"

// unpackCyrus unpacks Cyrus and the libraries it needs, and returns their directory.
func unpackCyrus(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	runCommand(t, "sh", "-ec", `cd "$0"
		apt-get download -q cyrus-common cyrus-imapd cyrus-replication sasl2-bin libsasl2-2 libsasl2-modules libsasl2-modules-db \
			libical3 libpcre3 libxapian30 libzephyr4
		for package in *.deb; do dpkg -x $package .; done
		cp -a lib usr/`, dir)
	return dir
}

// newCyrus creates a host's namespaces on the given network number. Its
// filesystems ignore fsync, which makes Cyrus much faster and is safe because
// the test only kills processes.
func newCyrus(b *boundary, packages, name string, network int) *cyrus {
	b.t.Helper()
	cmd := exec.Command("ip", "netns", "exec", fmt.Sprint("h", network), "sh", "-ec", `
		cp /etc/hosts hosts
		for d in etc usr var; do
			mkdir -p $d work/$d
			mount -t overlay overlay -o volatile,lowerdir=$0/$d:/$d,upperdir=$d,workdir=work/$d /$d
		done
		mount -t tmpfs -o mode=755 tmpfs /run
		cp hosts /etc/hosts
		echo ready
		exec sleep infinity`, packages)
	cmd.Dir, cmd.Stderr = b.t.TempDir(), os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		_, err = out.Read(make([]byte, 10))
	}
	if err != nil {
		b.t.Fatalf("cannot create the namespaces of %s: %v", name, err)
	}
	c := &cyrus{b: b, name: name, prefix: "INBOX.", holder: cmd.Process.Pid}
	b.t.Cleanup(func() {
		_, _ = c.try(killCyrus)
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return c
}

// installCyrus replaces the packages' install scripts, and does the setup that
// the guide assumes is already done. The host has no systemd, so a script
// stands in for systemctl. Cyrus runs in a PID namespace so that none of its
// processes survive a crash.
const installCyrus = `
echo 127.0.0.1 $(hostname) >>/etc/hosts
useradd --system --gid mail cyrus
install -d -o cyrus -g mail /var/lib/cyrus /run/cyrus /run/cyrus/socket
cyrus makedirs
install -o cyrus CERTIFICATES/HOST.pem CERTIFICATES/HOST.key /etc/
sed -i -E '/^\s*(pop3|nntp|http|notify)\s/d; s/localhost:sieve/sieve/' /etc/cyrus.conf
cat >>/etc/imapd.conf <<END
servername: HOST
virtdomains: userid
tls_server_cert: /etc/HOST.pem
tls_server_key: /etc/HOST.key
smtp_backend: host
smtp_host: OUTSIDE
END
for user in cyrus replica mailraft USERS; do echo SECRET | saslpasswd2 -p -c -u HOST $user; done
chown cyrus /etc/sasldb2
cat >/usr/local/sbin/systemctl <<'END'
#!/bin/sh -e
case $1 in
start)
	unshare --pid --fork cyrmaster >/var/log/cyrus 2>&1 &
	echo $! >/run/cyrus.pid
	curl -sS --retry 60 --retry-delay 1 --retry-connrefused --user cyrus:SECRET --request NOOP imap://127.0.0.1 ;;
stop) ` + killCyrus + ` ;;
esac
END
chmod 755 /usr/local/sbin/systemctl
`

const killCyrus = `kill -KILL $(pgrep --parent $(cat /run/cyrus.pid)) && rm /run/cyrus.pid && sleep 1`

// useAlternateNamespace switches folder naming from Debian's default
// (INBOX.Trash) to the upstream default (Trash).
func (c *cyrus) useAlternateNamespace() {
	c.run(`sed -i -E 's/^(altnamespace|unixhierarchysep): no/\1: yes/' /etc/imapd.conf`)
	c.prefix = ""
}

// writeBlock appends a code block to the file named in its first comment.
func (c *cyrus) writeBlock(block string) {
	c.b.t.Helper()
	path, _ := page.FileName(block)
	c.run("cat >>" + path + " <<'END'\n" + block + "END")
}

// try runs a shell script as root on the host and returns its output.
func (c *cyrus) try(script string) (string, error) {
	cmd := exec.Command("nsenter", "--target", fmt.Sprint(c.holder), "--mount", "--net", "timeout", "3m", "sh", "-ec", script)
	cmd.Env = []string{"HOME=/var/root", "PATH=/usr/local/sbin:/usr/sbin:/usr/bin:" + filepath.Dir(exe)}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (c *cyrus) run(script string) {
	c.b.t.Helper()
	if out, err := c.try(script); err != nil {
		c.b.t.Fatalf("%s: %v\n%s\n%s", c.name, err, script, out)
	}
}

// imap runs an IMAP command in a session and returns the response.
func (c *cyrus) imap(session *textproto.Conn, format string, args ...any) string {
	c.b.t.Helper()
	answer, err := runIMAP(session, fmt.Sprintf(format, args...))
	if err != nil {
		c.b.t.Fatalf("%s: %v", c.name, err)
	}
	return answer
}

// installRule uploads and activates a user's Sieve script via ManageSieve.
func (c *cyrus) installRule(user, script string) {
	t := c.b.t
	t.Helper()
	session, err := textproto.Dial("tcp", net.JoinHostPort(c.name, "4190"))
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()
	login := base64.StdEncoding.EncodeToString([]byte("\x00" + user + "\x00" + cyrusPassword))
	upload := fmt.Sprintf("PUTSCRIPT \"rule\" {%d+}\r\n%s", len(script), script)
	for _, command := range []string{`AUTHENTICATE "PLAIN" "` + login + `"`, upload, `SETACTIVE "rule"`, "LOGOUT"} {
		for line := ""; !strings.HasPrefix(line, "OK"); { // the greeting, or the response to the previous command
			if line, err = session.ReadLine(); err != nil || strings.HasPrefix(line, "NO") {
				t.Fatalf("cannot install the rule of %s: %s %v", user, line, err)
			}
		}
		_ = session.PrintfLine("%s", command)
	}
}
