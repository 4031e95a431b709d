package bench

import (
	"context"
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
	deliveringServices = `tlsmgr unix - - n 1000? 1 tlsmgr
scache unix - - n - 1 scache
lmtp unix - - n - - lmtp
smtp unix - - n - - smtp
`
)
