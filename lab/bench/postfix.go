package bench

import (
	"context"
	"errors"
	"fmt"
	"net"

	"mailraft/lab/postfix"
)

// ErrNoPostfix is returned if Postfix is not installed or cannot be started.
var ErrNoPostfix = errors.New("no Postfix is available")

const postfixLimit = 120 // smtpd processes, and so sessions

// startPostfix runs a private Postfix with default disk settings. Without relay it accepts
// and holds all mail, so that only the cost of accepting is measured. Otherwise it relays
// all mail to the given SMTP server.
func startPostfix(ctx context.Context, dir, relay string, wrap []string) (*system, error) {
	common := fmt.Sprintf(postfixMain, postfixLimit)
	o := postfix.Options{Dir: dir, Wrap: wrap}
	o.Main = common + "smtpd_recipient_restrictions = check_recipient_access static:HOLD, permit_mynetworks, reject\n"
	if relay != "" {
		host, port, err := net.SplitHostPort(relay)
		if err != nil {
			return nil, err
		}
		o.Main = common + "smtpd_recipient_restrictions = permit_mynetworks, reject\nrelayhost = [" + host + "]:" + port + "\n"
		o.Services = "smtp unix - - n - - smtp\n"
	}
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
		members: 1,
		pids:    func() []int { return descendants(p.PID) },
		stop:    p.Stop,
	}, nil
}

const postfixMain = `mydestination = example.test
local_recipient_maps =
mynetworks = 127.0.0.0/8
smtpd_client_connection_count_limit = 0
default_process_limit = %d
message_size_limit = 0
mailbox_size_limit = 0
`
