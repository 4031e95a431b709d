//go:build e2e

package e2e

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/smtp"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"mailraft/lab/internal/browser"
	"mailraft/lab/internal/page"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// A helpdesk user logs in through nginx from a phone, finds a message and
// resubmits it. The commands and configuration come from
// docs/queue/console.md. This test emulates systemd; lab/hosts runs the
// same commands with the real thing.
func TestHelpdesk(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("nginx needs root to run as www-data")
	}
	b := startBoundary(t, slowTakeover)
	b.cli("directory", "domain", "add", "partner.test", "--next-hop", "smtp://"+startDeferringServer(t))
	const letter = "Subject: Your contract\r\nMessage-ID: <contract@sender.test>\r\n\r\nsecret\r\n"
	for _, to := range [][]string{{"dan@partner.test"}, {"bob@example.test", "cy@example.test"}} {
		b.eventually("a message is accepted", func() error {
			return smtp.SendMail(b.Members[0].SMTP, nil, "hr@sender.test", to, []byte(letter))
		})
	}
	b.awaitMailbox("bob", 1)
	b.awaitMailbox("cy", 1)

	v := &visitor{boundary: b, base: b.startHelpdesk()}
	v.checkLogin()
	var err error
	if v.Browser, err = browser.Start(b.ctx); err != nil {
		t.Fatal(err)
	}
	v.do(chromedp.Navigate(strings.Replace(v.base, "://", "://anna:secret@", 1))) // the browser remembers the password
	v.open("", 1440)
	v.awaitText("footer", "Logged in as anna")
	v.awaitText("#answers", "Is mail accepted?")
	v.takePicture("helpdesk")
	for _, path := range []string{"", "messages", "requests", "queues"} {
		v.open(path, 390)
	}
	v.openMessage("dan@partner.test")
	v.press() // waits for the script
	v.call(`#message-state form[action$="/retry"] button`, "click()")
	v.awaitText("#life", "retry by client:helpdesk for anna")
	v.resendMessage()
	v.restoreMailbox()
	if n := b.countMailbox("bob"); n != 1 {
		t.Errorf("bob has %d messages, but mail was only resubmitted to cy", n)
	}
	searches := runCommand(t, "sh", "-c", "grep -h v1/tracking "+b.Dir+"/m*/mailraft.log")
	if !strings.Contains(searches, `"by":"client:helpdesk for anna"`) {
		t.Errorf("the log doesn't say who ran the search:\n%s", searches)
	}
	v.checkProblems()
}

// openMessage searches for a recipient's mail and opens the first message.
func (v *visitor) openMessage(recipient string) {
	v.t.Helper()
	v.eventually("the message is found", func() error { // search results don't update live
		v.open("messages?q="+recipient, 390)
		return v.check(`document.querySelector("main [data-row]")`)
	})
	v.press("j", kb.Enter)
	v.awaitText("#life", "Accepted by")
	v.checkWidth("messages/ID", 390)
}

// resendMessage finds a message addressed to two users and resubmits it to one of them.
func (v *visitor) resendMessage() {
	v.t.Helper()
	v.openMessage("cy@example.test")
	v.clickDialog(`#message-state [href$="/resend"]`)
	v.fill("recipient", "cy@example.test")
	v.fill("allow_duplicates", "false")
	v.fill("reason", "deleted by mistake")
	v.deleteMail("cy")
	v.submitDialog("1 delivery will be resubmitted")
	v.awaitMailbox("cy", 1)
}

// restoreMailbox resubmits a user's mail and watches the progress through the proxy.
func (v *visitor) restoreMailbox() {
	v.t.Helper()
	v.open("requests", 390)
	v.awaitText("#requests-list", "completed")
	v.deleteMail("cy")
	v.clickDialog(`main [href$="/requests/new"]`)
	v.fill("recipient", "cy@example.test")
	v.fill("allow_duplicates", "false")
	v.fill("reason", "emptied the mailbox")
	v.submitDialog("1 delivery will be resubmitted")
	v.awaitText("#requests-list", "emptied the mailbox\nby client:helpdesk for anna")
	v.awaitMailbox("cy", 1)
}

func (b *boundary) listMailbox(name string) []string {
	files, _ := filepath.Glob(filepath.Join(b.copyDir("DB1", "a"), name, "new", "*"))
	return files
}

func (b *boundary) countMailbox(name string) int { return len(b.listMailbox(name)) }

func (b *boundary) awaitMailbox(name string, count int) {
	b.t.Helper()
	b.eventually(name+" has mail", func() error {
		if n := b.countMailbox(name); n < count {
			return fmt.Errorf("%d messages, want %d", n, count)
		}
		return nil
	})
}

func (b *boundary) deleteMail(name string) {
	b.t.Helper()
	for _, file := range b.listMailbox(name) {
		if err := os.Remove(file); err != nil {
			b.t.Fatal(err)
		}
	}
}

// helpdeskStubs overrides the commands that would modify this machine.
const helpdeskStubs = `set -e
mailraft() { case $2 in token) "$EXE" "$@" -o id >token ;; *) "$EXE" "$@" <token ;; esac; }
runuser() { shift 3; "$@"; }
systemctl() { :; }
usermod() { :; }
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=helpdesk -keyout helpdesk.key -out helpdesk.crt
`

// startHelpdesk starts the console service and nginx, and returns the address
// to browse to.
func (b *boundary) startHelpdesk() string {
	b.t.Helper()
	dir, err := os.MkdirTemp("", "helpdesk") // nginx can't access the test's directory
	if err = errors.Join(err, os.Chmod(dir, 0o755)); err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { os.RemoveAll(dir) })
	address := freePort(b.t)
	paths := []string{"/etc/mailraft", dir, "/etc/nginx", dir, "/run/mailraft-console", dir, "/var/lib", dir}
	p := page.Read(b.t, "queue/console").Replace(paths...).Replace("listen 443", "listen "+address, "passwd -6", "passwd -6 secret",
		"192.0.2.11:8025", b.clusterAddr(b.Members[0]), "192.0.2.12:8025", b.clusterAddr(b.Members[1]))
	setup := exec.Command("bash", "-c", helpdeskStubs+p.Block("--role helpdesk"))
	setup.Dir = dir
	setup.Env = append(os.Environ(), "EXE="+b.Exe, "MAILRAFT_SOCKET="+b.Members[0].Socket)
	if out, err := setup.CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}

	unit, err1 := os.ReadFile("../../deploy/packaging/mailraft-console.service")
	environment, err2 := os.ReadFile(dir + "/console.env")
	group, err3 := user.LookupGroup("www-data")
	config := fmt.Sprintf("daemon off; user www-data; pid %s/pid; events {} http { access_log off; %s }", dir, p.Block("proxy_pass"))
	if err := errors.Join(err1, err2, err3, os.WriteFile(dir+"/nginx.conf", []byte(config), 0o600)); err != nil {
		b.t.Fatal(err)
	}
	arguments := regexp.MustCompile(`(?m)^ExecStart=mailraft (.*)$`).FindSubmatch(unit)[1]
	service := exec.CommandContext(b.ctx, b.Exe, strings.Fields(strings.NewReplacer(paths...).Replace(string(arguments)))...)
	service.Env = append(os.Environ(), strings.TrimSpace(string(environment)))
	gid, _ := strconv.Atoi(group.Gid)
	service.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: uint32(gid)}} // in place of usermod
	b.startDaemon(service)
	b.startDaemon(exec.CommandContext(b.ctx, "/usr/sbin/nginx", "-c", dir+"/nginx.conf"))
	return "https://" + address + "/"
}

// startDaemon runs a program until the test ends.
func (b *boundary) startDaemon(cmd *exec.Cmd) {
	b.t.Helper()
	cmd.Stderr = b.t.Output()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // so that nginx stops its workers
	if err := cmd.Start(); err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { _ = cmd.Wait() })
}

// checkLogin checks that the user's identity depends only on the password, and
// their permissions only on the certificate.
func (v *visitor) checkLogin() {
	v.t.Helper()
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	expect := func(path, password string, code int, text string) error {
		r, _ := http.NewRequestWithContext(v.ctx, http.MethodGet, v.base+path, nil)
		r.SetBasicAuth("anna", password)
		r.Header.Set("Remote-User", "boss")
		reply, err := client.Do(r)
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		body, err := io.ReadAll(reply.Body)
		if reply.StatusCode != code || !strings.Contains(string(body), text) {
			return fmt.Errorf("/%s: %s, want %d with %q:\n%s", path, reply.Status, code, text, body)
		}
		return err
	}
	v.eventually("anna is logged in", func() error { return expect("", "secret", http.StatusOK, "Logged in as anna") })
	if err := expect("", "wrong", http.StatusUnauthorized, ""); err != nil {
		v.t.Error(err)
	}
	if err := expect("settings", "secret", http.StatusForbidden, "the helpdesk role can only"); err != nil {
		v.t.Error(err)
	}
}
