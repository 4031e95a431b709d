package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"mailraft/internal/program"
	"mailraft/mailhost/hostconfig"

	"github.com/hashicorp/go-hclog"
)

// This file shares fail2ban bans between the two servers.
//
// Only the active Dovecot logs failed logins, so only that server's fail2ban
// bans the attacker, who could carry on through the other server's HAProxy.
// Each server therefore sends its bans to the other, which adds them to its
// firewall. They expire there unless they're refreshed, so a failure can't lock
// a user out for long.

const (
	banInterval = 10 * time.Second
	banLifetime = time.Minute
)

// loginJail matches the names of jails that usually protect Dovecot's ports. We
// have to go by name because fail2ban doesn't report which ports a jail blocks.
var loginJail = regexp.MustCompile(`(?i)dovecot|imap|pop3|sieve|sasl|recidive`)

// shareBans periodically sends this server's bans to the other server until ctx
// is done.
func shareBans(ctx context.Context, log hclog.Logger) {
	// Send from a separate goroutine. If a ban has cut off the other server, we
	// need to keep polling fail2ban in order to lift it.
	outgoing := make(chan []netip.Addr)
	defer close(outgoing)
	go keepSendingBans(ctx, log, outgoing)

	for {
		saved, _ := hostconfig.ReadHost() // sendBans hits the same error and returns it
		select {
		case outgoing <- readBans(ctx, log, saved.Hosts):
		default:
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(banInterval):
		}
	}
}

// keepSendingBans sends each list from outgoing to the other server, skipping
// consecutive empty lists. It logs only the first of a series of failures.
func keepSendingBans(ctx context.Context, log hclog.Logger, outgoing <-chan []netip.Addr) {
	var hadBans, hasFailed bool
	for bans := range outgoing {
		if len(bans) == 0 && !hadBans {
			continue
		}

		err := sendBans(ctx, bans)
		isNewFailure := err != nil && !hasFailed
		if isNewFailure && ctx.Err() == nil {
			log.Warn("cannot send fail2ban bans to the other server, will retry", "error", err)
		}
		hadBans, hasFailed = len(bans) > 0, err != nil
	}
}

func sendBans(ctx context.Context, bans []netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, banLifetime)
	defer cancel()

	saved, err := hostconfig.ReadHost()
	if err != nil || len(saved.Servers) != 2 {
		return err
	}
	link, err := hostconfig.ReadLink(ctx)
	if err != nil {
		return err
	}
	return link.Call(ctx, saved.Servers.Peer().Addr, "Bans.Replace", bans, new(struct{}))
}

// readBans returns the addresses banned in fail2ban's login jails, or nil if
// fail2ban isn't running.
//
// It also lifts any bans on loopback addresses or on hosts, the site's own
// servers. All webmail users share such an address, and a ban on all ports
// would partition the cluster.
func readBans(ctx context.Context, log hclog.Logger, hosts []string) (bans []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, banLifetime)
	defer cancel()
	fail2ban := func(words ...string) (string, error) {
		return program.Run(ctx, "", append([]string{"fail2ban-client"}, words...)...)
	}

	// The output is a Python literal, such as [{'sshd': []}, {'dovecot':
	// ['203.0.113.7']}].
	var jails []map[string][]string
	out, _ := fail2ban("banned")
	_ = json.Unmarshal([]byte(strings.ReplaceAll(out, "'", `"`)), &jails)

	for _, jail := range jails {
		for name, banned := range jail {
			for _, text := range banned {
				addr, err := netip.ParseAddr(text) // jails can also ban networks and hostnames
				switch {
				case err != nil || !loginJail.MatchString(name):
				case addr.IsLoopback() || slices.Contains(hosts, addr.String()):
					_, ignoreErr := fail2ban("set", name, "addignoreip", text)
					_, unbanErr := fail2ban("set", name, "unbanip", text)
					log.Warn("fail2ban banned one of this site's hosts, lifting the ban", "address", text, "jail", name,
						"error", errors.Join(ignoreErr, unbanErr))
				default:
					bans = append(bans, addr)
				}
			}
		}
	}
	return bans
}

// banReceiver is the net/rpc service that receives the other server's bans.
type banReceiver struct{ ctx context.Context }

// Replace atomically replaces the firewall's sets of banned addresses. Each
// entry expires after banLifetime.
func (r banReceiver) Replace(bans []netip.Addr, _ *struct{}) error {
	var script strings.Builder
	script.WriteString("flush set inet mailraft banned_ip\nflush set inet mailraft banned_ip6\n")
	for _, ban := range bans {
		addr := ban.WithZone("").String()
		fmt.Fprintf(&script, "add element inet mailraft banned_%s { %s timeout %.0fs }\n",
			hostconfig.NftFamily(addr), addr, banLifetime.Seconds())
	}

	_, err := program.Run(r.ctx, script.String(), "nft", "-f", "-")
	return err
}
