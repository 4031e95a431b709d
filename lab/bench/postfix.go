package bench

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"

	"mailraft/lab/internal/postfix"
)

// This file starts the private Postfix instance that serves as the baseline for
// the benchmarks.

// ErrNoPostfix is returned if Postfix isn't installed or can't be started.
var ErrNoPostfix = errors.New("no usable Postfix installation")

// startHoldingPostfix starts a Postfix instance that puts all mail on hold, so
// that we only measure the cost of accepting it.
func startHoldingPostfix(ctx context.Context, dir string, wrap []string) (*system, error) {
	return startPostfix(ctx, postfix.Options{Dir: dir, Wrap: wrap, Main: holdingMain})
}

// startDeliveringPostfix starts a Postfix instance that offers STARTTLS and
// delivers to mailboxes over LMTP.
func startDeliveringPostfix(ctx context.Context, dir string, mailboxes *sink, backlog Backlog) (*system, error) {
	routes, err := backlog.writeTransports(dir, mailboxes.l.Addr())
	if err != nil {
		return nil, err
	}
	main := fmt.Sprintf(deliveringMain, dir, mailboxes.l.Addr()) + routes
	return startPostfix(ctx, postfix.Options{Dir: dir, Main: main, Services: deliveringServices})
}

// startRelayingPostfix starts a Postfix instance that has Dovecot check the
// applications' passwords against hash, and relays their mail to smartHost.
// main holds additional settings.
func startRelayingPostfix(ctx context.Context, dir, smartHost, hash, main string) (*system, error) {
	sasl, err := postfix.StartSASL(ctx, dir, passwordFile(hash))
	if err != nil {
		return nil, err
	}

	main = fmt.Sprintf(relayingMain, dir, smartHost, sasl.Socket) + main
	s, err := startPostfix(ctx, postfix.Options{Dir: dir, Main: main, Services: deliveringServices})
	if err != nil {
		sasl.Stop()
		return nil, err
	}

	pids, stop := s.pids, s.stop
	s.pids = func() []int { return append(pids(), descendants(sasl.PID)...) }
	s.stop = func() { stop(); sasl.Stop() }
	return s, nil
}

// saltedSHA256 returns a hash of password in Dovecot's cheap SSHA256 scheme.
func saltedSHA256(password string) string {
	const salt = "saltsalt"
	sum := sha256.Sum256([]byte(password + salt))
	return "{SSHA256}" + base64.StdEncoding.EncodeToString(append(sum[:], salt...))
}

// startPostfix starts a private Postfix instance with its default disk settings.
func startPostfix(ctx context.Context, o postfix.Options) (*system, error) {
	o.Main += commonMain
	p, err := postfix.Start(ctx, o)
	if errors.Is(err, postfix.ErrUnavailable) {
		return nil, fmt.Errorf("%w: %w", ErrNoPostfix, err)
	}
	if err != nil {
		return nil, err
	}
	return &system{
		name:    "Postfix",
		targets: []string{p.Addr},
		relays:  []string{p.Addr},
		members: 1,
		pids:    func() []int { return descendants(p.PID) },
		stop:    p.Stop,
	}, nil
}

// Fragments of main.cf and master.cf.
const (
	commonMain = `mynetworks = 127.0.0.0/8
smtpd_client_connection_count_limit = 0
default_process_limit = 120
message_size_limit = 0
mailbox_size_limit = 0
virtual_mailbox_limit = 0
in_flow_delay = 0
`
	holdingMain = `mydestination = example.test
local_recipient_maps =
smtpd_recipient_restrictions = check_recipient_access static:HOLD, permit_mynetworks, reject
`
	deliveringMain = `mydestination =
virtual_mailbox_domains = example.test
smtpd_tls_security_level = may
smtpd_tls_chain_files = %[1]s/chains.pem
# Unlike real senders, our client prefers RSA. Use the server's preference so that Postfix picks the faster certificate.
tls_preempt_cipherlist = yes
virtual_transport = lmtp:inet:%[2]s
`
	relayingMain = `mydestination =
smtpd_tls_security_level = encrypt
smtpd_tls_chain_files = %[1]s/chains.pem
smtpd_sasl_auth_enable = yes
smtpd_sasl_type = dovecot
smtpd_sasl_path = %[3]s
smtpd_relay_restrictions = permit_sasl_authenticated, reject
relayhost = %[2]s
smtp_sasl_auth_enable = yes
smtp_sasl_password_maps = static:` + providerUser + ":" + password + `
smtp_sasl_security_options = noanonymous
smtp_tls_security_level = verify
smtp_tls_CAfile = %[1]s/` + providerCertificate + `
smtp_tls_verify_cert_match = ` + serverName + `
smtp_tls_session_cache_database = btree:%[1]s/data/smtp_scache
`
	reusingMain = `smtp_tls_connection_reuse = yes
smtp_connection_cache_destinations = static:all
smtp_connection_cache_time_limit = 30s
connection_cache_ttl_limit = 30s
`
	deliveringServices = `tlsmgr unix - - n 1000? 1 tlsmgr
tlsproxy unix - - n - 0 tlsproxy
scache unix - - n - 1 scache
lmtp unix - - n - - lmtp
smtp unix - - n - - smtp
`
)
