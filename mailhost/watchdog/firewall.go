package watchdog

import (
	"context"
	"strings"
	"time"

	"mailraft/admin/api"
	"mailraft/internal/program"
)

// "nft flush ruleset" removes our table, and so opens LMTP and doveadm to everybody. This file loads the table again.

// firewallPatience is the time in which systemd loads our table itself, after it has reloaded nftables.service.
const firewallPatience = 2 * time.Second

type firewallCheck struct {
	*Watchdog
	restored time.Time
}

func (c *firewallCheck) run(ctx context.Context, _ turn) []api.Finding {
	if isFirewallLost(ctx) {
		if _, err := program.Run(ctx, "", "nft", "-f", c.FirewallFile); err != nil {
			return newFinding(api.FindingFirewallMissing, "%s", firstLine(err))
		}
		if !isFirewallLoaded(ctx) {
			return newFinding(api.FindingFirewallMissing, "%s does not block any ports", c.FirewallFile)
		}
		c.restored = time.Now()
		c.Logger.Warn("reloaded missing firewall table", "file", c.FirewallFile)
	}

	// The finding must last long enough for the monitoring to see it.
	if time.Since(c.restored) < max(c.Every, 3*reportEvery) {
		return newFinding(api.FindingFirewallRestored, "reloaded %s at %s", c.FirewallFile, c.restored.UTC().Format("15:04:05 MST"))
	}
	return nil
}

// isFirewallLost reports whether our rule is missing, and does not return by itself.
func isFirewallLost(ctx context.Context) bool {
	if isFirewallLoaded(ctx) {
		return false
	}
	time.Sleep(firewallPatience)
	return !isFirewallLoaded(ctx)
}

func isFirewallLoaded(ctx context.Context) bool {
	rules, err := program.Run(ctx, "", "nft", "list", "chain", "inet", "mailraft", "input")
	return err == nil && strings.Contains(rules, "reject")
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
