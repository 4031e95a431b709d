//go:build e2e

package hosts

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"mailraft/lab/internal/page"
)

// startConsole follows docs/queue/console.md to give a helpdesk access to
// the console through Debian's nginx.
func (a *administrator) startConsole(host string) {
	debianHosts(a.t, "", "download", host, "nginx", "openssl")
	a.typeCommand(host, "DEBIAN_FRONTEND=noninteractive apt-get install -qy nginx openssl")
	a.typeCommand(host, "cd /etc/nginx && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=helpdesk "+
		"-keyout helpdesk.key -out helpdesk.crt")
	p := page.Read(a.t, "queue/console").Replace("passwd -6", "passwd -6 secret")
	a.runBlock(host, p.Block("--role helpdesk"))
	config := p.Block("proxy_pass")
	path, _ := page.FileName(config)
	debianHosts(a.t, config, "run", host, "--", "tee", path)
	a.typeCommand(host, "systemctl restart nginx")
	a.awaitConsole(host)

	const socket, key = "/run/mailraft-console/console.sock", "/var/lib/mailraft-console/"
	a.typeCommand(host, "runuser -u www-data -- test -w "+socket)
	a.typeCommand(host, "! runuser -u nobody -- test -w "+socket)
	a.typeCommand(host, "! runuser -u www-data -- ls "+key)
	a.typeCommand(host, "! runuser -u mailraft-console -- mailraft message list")
}

// awaitConsole waits until nginx serves the console to a user.
func (a *administrator) awaitConsole(host string) {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	client := http.Client{Transport: transport, Timeout: time.Minute}
	retry(a.t, func() error {
		reply, err := client.Get("https://anna:secret@" + host + "/messages")
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		if reply.StatusCode != http.StatusOK || !strings.Contains(string(text), "Logged in as anna") {
			return fmt.Errorf("the console responded with %s:\n%s", reply.Status, text)
		}
		return err
	})
}
