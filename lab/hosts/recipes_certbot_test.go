//go:build e2e

package hosts

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/smtp"
	"strings"
)

// This file follows the certbot recipe. Each server must be able to renew its
// certificate, whichever server the shared hostname points to.

// startCA runs the Pebble ACME server on the witness, configured to revalidate
// every name on every order.
func (r *recipes) startCA() {
	r.installPackages("host3", "pebble", "openssl")
	r.writeFile("host3", "/root/pebble.json", `{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000",
		"certificate": "/root/pebble.pem", "privateKey": "/root/pebble.key", "httpPort": 80, "tlsPort": 443}}`)
	r.typeCommand("host3", "openssl req -x509 -nodes -subj /CN=host3 -out pebble.pem -keyout pebble.key 2>/dev/null")
	r.typeCommand("host3", "systemd-run --unit=authority -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_AUTHZREUSE=0 -E PEBBLE_WFE_NONCEREJECT=0 "+
		"pebble -config /root/pebble.json")
	r.awaitCommand("client", "curl -ksS https://host3:14000/dir")
}

func (r *recipes) readRootCertificate() string {
	return debianHosts(r.t, "", "run", "client", "--", "curl", "-ksSf", "https://host3:15000/roots/0")
}

func (r *recipes) obtainCertificates() {
	const answers = "server = https://host3:14000/dir\nno-verify-ssl = true\n" +
		"non-interactive = true\nagree-tos = true\nregister-unsafely-without-email = true\n"
	const chain, key = certificateDir + "/fullchain.pem", certificateDir + "/privkey.pem"
	r.startCA()

	blocks := r.guide.Section(certificateRecipe)
	r.apply(r.mailboxHosts(), blocks[:3]...)
	for _, host := range r.mailboxHosts() {
		r.writeFile(host, "/etc/letsencrypt/cli.ini", answers)
		r.apply([]string{host}, blocks[3])

		r.typeCommand(host, "postconf smtpd_tls_cert_file="+chain+" smtpd_tls_key_file="+key)
		r.typeCommand(host, "sed -i 's|/etc/dovecot/private/dovecot.pem|"+chain+"|; s|/etc/dovecot/private/dovecot.key|"+key+"|' "+
			"/etc/dovecot/conf.d/10-ssl.conf")
		r.reloadPrograms(host)
	}

	// Each server renews while the shared name points to the other one.
	restore := r.moveAddressTo("host2")
	r.renewCertificate("host1")
	restore()
	r.awaitHolder("host1")
	r.renewCertificate("host2")

	r.awaitCertificate("host1", readIMAPCertificate)
	r.typeCommand("host1", "mailraft host compare")
}

func (r *recipes) renewCertificate(host string) {
	before := r.readSerial(host)
	r.typeCommand(host, "systemctl is-active certbot.timer && certbot renew --force-renewal --no-random-sleep-on-renew")
	if r.readSerial(host) == before {
		r.t.Errorf("%s still has its old certificate", host)
	}
	r.awaitCertificate(host, readSubmissionCertificate)
}

func (r *recipes) readSerial(host string) string {
	out := debianHosts(r.t, "", "run", host, "--", "openssl", "x509", "-noout", "-serial", "-in", certificateDir+"/cert.pem")
	return strings.TrimLeft(strings.TrimSpace(strings.TrimPrefix(out, "serial=")), "0")
}

// awaitCertificate waits until a service on host presents that server's latest
// certificate, which must be valid for commonName.
func (r *recipes) awaitCertificate(host string, read func(string, *tls.Config) (*x509.Certificate, error)) {
	r.t.Helper()
	config := &tls.Config{ServerName: commonName, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM([]byte(r.readRootCertificate()))
	want := r.readSerial(host)

	retry(r.t, func() error {
		shown, err := read(host, config)
		if err == nil && fmt.Sprintf("%X", shown.SerialNumber) != want {
			return fmt.Errorf("%s presents certificate %X, want %s", host, shown.SerialNumber, want)
		}
		return err
	})
}

func readIMAPCertificate(host string, config *tls.Config) (*x509.Certificate, error) {
	conn, err := tls.Dial("tcp", net.JoinHostPort(host, "993"), config)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0], nil
}

func readSubmissionCertificate(host string, config *tls.Config) (*x509.Certificate, error) {
	client, err := smtp.Dial(net.JoinHostPort(host, "587"))
	if err != nil {
		return nil, err
	}
	defer client.Close()

	if err := client.StartTLS(config); err != nil {
		return nil, err
	}
	state, _ := client.TLSConnectionState()
	return state.PeerCertificates[0], nil
}
