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
// Both servers accept connections through HAProxy, which forwards them to the
// active server's Dovecot. Failed logins are therefore only logged on the
// active server, and only its fail2ban bans the attacker, who could carry on
// through the other server's HAProxy. To prevent that, each server sends its
// bans to the other, which adds them to its firewall. They expire there unless
// they're refreshed, so if sharing breaks, nobody stays locked out for long.

const (
	// banInterval is how often we poll fail2ban and send its bans.
	banInterval = 10 * time.Second
	// banLifetime is how long a shared ban lasts unless it's sent again. It
	// also serves as the timeout for reading and sending bans.
	banLifetime = time.Minute
)

// loginJail matches the names of jails that usually protect Dovecot's ports. We
// have to go by name because fail2ban doesn't report which ports a jail blocks.
var loginJail = regexp.MustCompile(`(?i)dovecot|imap|pop3|sieve|sasl|recidive`)

// shareBans periodically sends this server's bans to the other server until ctx
// is done.
func shareBans(ctx context.Context, log hclog.Logger) {
	// Send from a separate goroutine, and skip a round if it's still busy. If
	// fail2ban has banned the other server itself, sending can hang, and we
	// need to keep calling readBans to lift that ban.
	outgoing := make(chan []netip.Addr)
	defer close(outgoing)
	go keepSendingBans(ctx, log, outgoing)

	for {
		saved, _ := hostconfig.ReadHost() // on failure nothing is sent, because sendBans hits the same error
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

// keepSendingBans sends each list from outgoing to the other server, logging
// only the first of a series of failures. An empty list is sent just once, to
// clear the previous bans. If that fails, they expire on their own.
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

// sendBans calls banReceiver.Replace on the other server. It does nothing if
// this server isn't part of a pair.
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
// If a login jail has banned a loopback address or one of clusterHosts (the two
// servers and the witness), readBans lifts the ban and tells the jail to ignore
// that address. Webmail running on such a host logs all its users in from that
// one address, and a ban on all ports would partition the cluster.
func readBans(ctx context.Context, log hclog.Logger, clusterHosts []string) (bans []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, banLifetime)
	defer cancel()
	fail2ban := func(words ...string) (string, error) {
		return program.Run(ctx, "" /* input */, append([]string{"fail2ban-client"}, words...)...)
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
				case addr.IsLoopback() || slices.Contains(clusterHosts, addr.String()):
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

// Replace atomically replaces the sets of addresses that the firewall blocks
// from the mail client ports (see install/files/firewall.nft). Each entry
// expires after banLifetime.
func (r banReceiver) Replace(bans []netip.Addr, _ *struct{}) error {
	var script strings.Builder
	script.WriteString("flush set inet mailraft banned_ip\nflush set inet mailraft banned_ip6\n")
	for _, ban := range bans {
		// An IPv6 zone can be arbitrary text, so keep it out of the script.
		addr := ban.WithZone("").String()
		fmt.Fprintf(&script, "add element inet mailraft banned_%s { %s timeout %.0fs }\n",
			hostconfig.NftFamily(addr), addr, banLifetime.Seconds())
	}

	_, err := program.Run(r.ctx, script.String(), "nft", "-f", "-")
	return err
}
