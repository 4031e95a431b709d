package watchdog

import (
	"context"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/program"
)

// firewallGracePeriod is how long we wait for systemd to restore our table, as
// it does after reloading nftables.service.
const firewallGracePeriod = 2 * time.Second

// firewallCheck reloads our nftables table if it goes missing. "nft flush
// ruleset", for example, removes the table and leaves the LMTP and doveadm
// ports open to everyone.
type firewallCheck struct {
	*Watchdog
	// restoredAt is when we last reloaded the table, or zero.
	restoredAt time.Time
}

// run reloads the table if it's missing. It returns FindingFirewallMissing if
// that fails, and FindingFirewallRestored for a while after it succeeds.
func (c *firewallCheck) run(ctx context.Context, _ runInfo) []api.Finding {
	if isFirewallLost(ctx) {
		if _, err := program.Run(ctx, "", "nft", "-f", c.FirewallFile); err != nil {
			return newFinding(api.FindingFirewallMissing, "%s", firstLine(err))
		}
		if !isFirewallLoaded(ctx) {
			return newFinding(api.FindingFirewallMissing, "%s does not block any ports", c.FirewallFile)
		}
		c.restoredAt = time.Now()
		c.Logger.Warn("reloaded missing firewall table", "file", c.FirewallFile)
	}

	// Keep reporting the reload long enough for monitoring to pick it up.
	if time.Since(c.restoredAt) < max(c.Interval, 3*reportInterval) {
		return newFinding(api.FindingFirewallRestored, "reloaded %s at %s", c.FirewallFile, c.restoredAt.UTC().Format("15:04:05 MST"))
	}
	return nil
}

// isFirewallLost reports whether our table is missing and still hasn't come
// back after firewallGracePeriod.
func isFirewallLost(ctx context.Context) bool {
	if isFirewallLoaded(ctx) {
		return false
	}
	time.Sleep(firewallGracePeriod)
	return !isFirewallLoaded(ctx)
}

// isFirewallLoaded reports whether our table exists and still has a rule that
// rejects connections.
func isFirewallLoaded(ctx context.Context) bool {
	rules, err := program.Run(ctx, "", "nft", "list", "chain", "inet", "mailraft", "input")
	return err == nil && strings.Contains(rules, "reject")
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
