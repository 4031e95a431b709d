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

// Only the active Dovecot logs wrong passwords, so only the fail2ban of that server bans their source. The attacker could go on
// through the HAProxy of the other server. So each server keeps sending its bans to the other one, whose firewall applies them.
// They expire there unless they are sent again, so that no failure keeps a user out for long.

const (
	banInterval = 10 * time.Second
	banLifetime = time.Minute
)

// loginJail matches the names of the jails that usually guard Dovecot's ports. fail2ban does not say which ports a jail closes.
var loginJail = regexp.MustCompile(`(?i)dovecot|imap|pop3|sieve|sasl|recidive`)

// shareBans sends the bans of this server to the other one, until the context ends.
func shareBans(ctx context.Context, log hclog.Logger) {
	// The next look at fail2ban must not wait for the other server, which a ban may have cut off.
	outgoing := make(chan []netip.Addr)
	defer close(outgoing)
	go keepSendingBans(ctx, log, outgoing)

	for {
		saved, _ := hostconfig.ReadHost() // sendBans reports a failure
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

// keepSendingBans sends each list, except an empty one that follows another empty one.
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
	end, err := hostconfig.ReadLink(ctx)
	if err != nil {
		return err
	}
	return end.Call(ctx, saved.Servers.Peer().Addr, "Bans.Replace", bans, new(struct{}))
}

// readBans returns the addresses that fail2ban keeps from logging in, and none if it does not run. It ends the bans of loopback
// and of our hosts, because all users of a webmail share such an address, and a ban of all ports would split the boundary.
func readBans(ctx context.Context, log hclog.Logger, hosts []string) (bans []netip.Addr) {
	ctx, cancel := context.WithTimeout(ctx, banLifetime)
	defer cancel()
	fail2ban := func(words ...string) (string, error) {
		return program.Run(ctx, "", append([]string{"fail2ban-client"}, words...)...)
	}

	// The output is in the notation of Python, such as [{'sshd': []}, {'dovecot': ['203.0.113.7']}].
	var jails []map[string][]string
	out, _ := fail2ban("banned")
	_ = json.Unmarshal([]byte(strings.ReplaceAll(out, "'", `"`)), &jails)

	for _, jail := range jails {
		for name, banned := range jail {
			for _, text := range banned {
				addr, err := netip.ParseAddr(text) // a jail can also ban networks and names
				switch {
				case err != nil || !loginJail.MatchString(name):
				case addr.IsLoopback() || slices.Contains(hosts, addr.String()):
					_, notIgnored := fail2ban("set", name, "addignoreip", text)
					_, notEnded := fail2ban("set", name, "unbanip", text)
					log.Warn("fail2ban banned one of this site's hosts, lifting the ban", "address", text, "jail", name,
						"error", errors.Join(notIgnored, notEnded))
				default:
					bans = append(bans, addr)
				}
			}
		}
	}
	return bans
}

// banReceiver has the method that the other server calls by net/rpc.
type banReceiver struct{ ctx context.Context }

// Replace replaces the banned addresses in the firewall, in one transaction.
func (r banReceiver) Replace(bans []netip.Addr, _ *struct{}) error {
	var script strings.Builder
	script.WriteString("flush set inet mailraft banned_ip\nflush set inet mailraft banned_ip6\n")
	for _, ban := range bans {
		addr := ban.WithZone("").String()
		fmt.Fprintf(&script, "add element inet mailraft banned_%s { %s timeout %.0fs }\n",
			hostconfig.NameFamily(addr), addr, banLifetime.Seconds())
	}

	_, err := program.Run(r.ctx, script.String(), "nft", "-f", "-")
	return err
}
